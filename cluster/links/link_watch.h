// What a client experiences with one node. A fault counts only if it lasts, so that a restart or a
// busy moment is none. No clock. Thread-confined.
#pragma once
#include <cstdint>
#include <optional>
#include <string>

#include "base/clock.h"
#include "cluster/links/link_faults.h"

namespace terrace {

class LinkWatch {
 public:
  /// An attempt to connect has failed, or the client has ended the session of a silent node.
  void failed(std::string why, Nanos now);
  void connected(Nanos now);
  /// A lookup that began at `asked` has its answer. It is slow if it took more than `limit`.
  void answered(Nanos asked, Nanos now, Nanos limit);

  /// Without the names of the host and the node. Nullopt: the link works.
  std::optional<LinkFault> fault(Nanos now) const;
  /// Of the latest failure. Empty: there was none.
  const std::string& failure() const { return failure_; }

 private:
  /// Events of one kind in a row.
  struct Series {
    void add(Nanos now);
    Nanos length() const { return last - first; }
    uint32_t count = 0;
    Nanos first{0}, last{0};
  };
  bool has_recovered(Nanos now) const;

  Series failures_;
  std::string failure_;
  std::optional<Nanos> connected_at_;  // since the latest failure
  Series slow_lookups_;
  Nanos fastest_{0};  // of the slow lookups
};
}  // namespace terrace
