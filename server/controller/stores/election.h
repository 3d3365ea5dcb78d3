// Decides what a controller does next to become or stay the leader: the one whose key etcd has. The
// key disappears with the controller's lease. Pure: no I/O, no clock.
#pragma once
#include <cstddef>
#include <cstdint>

#include "base/clock.h"

namespace terrace {

class Election {
 public:
  enum class Step : uint8_t {
    ask,    // whether another controller has the key
    lease,  // get a lease
    stand,  // create the key with the lease, unless it exists
    keep,   // extend the lease
  };
  /// `lease`: how long etcd keeps the key of a controller that is silent.
  explicit Election(Nanos lease) : lease_(lease) {}

  /// How long a step waits for one of etcd's `servers`. A leader can then ask each of them before
  /// its lease ends.
  static Nanos call_timeout(Nanos lease, size_t servers);

  Step next(Nanos now) const;
  /// How long to wait before that step. 0 if it can bring the leadership nearer.
  Nanos pause() const;

  // The result of a step.
  void key_exists();  // ask, stand: another controller leads
  void key_is_free();
  /// lease, keep: the lease counts from `asked_at`, before etcd's own count begins.
  void has_lease(int64_t id, Nanos asked_at);
  void lease_expired();
  /// stand: the key is this controller's, created at `revision`.
  void won(int64_t revision);
  void failed();  // no answer

  /// The revision at which this controller became the leader. 0: it does not lead, or its lease may
  /// have expired.
  uint64_t term(Nanos now) const {
    return now < lease_until_ ? static_cast<uint64_t>(revision_) : 0;
  }
  int64_t lease_id() const { return lease_id_; }

 private:
  const Nanos lease_;
  int64_t lease_id_ = 0;  // 0: none
  Nanos lease_until_{0};
  int64_t revision_ = 0;  // 0: does not lead
  bool free_ = false;     // no controller had the key when asked
  Nanos pause_{0};
};
}  // namespace terrace
