// Faults between the hosts of clients and the nodes, and the end that they have in common. Pure.
#pragma once
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"

namespace terrace {

/// A client repeats the report of a fault every second. A node keeps a report for so long.
inline constexpr Nanos kFaultReportLifetime = seconds(6);

struct LinkFault {
  /// The numbers are part of the wire format.
  enum class Kind : uint8_t { no_session = 0, slow_lookups = 1, late_loads = 2, late_saves = 3 };
  static constexpr uint32_t kKinds = 4;

  Kind kind = Kind::no_session;
  std::string host{};    // of the clients: its name or its address
  std::string node{};    // its name
  std::string detail{};  // what a client has seen; may be empty
  bool operator==(const LinkFault&) const = default;
};

const char* name_of(LinkFault::Kind kind);

/// Faults of one kind: of one host with several nodes, or of one node with one or more hosts.
struct CommonEnd {
  LinkFault::Kind kind = LinkFault::Kind::no_session;
  std::vector<std::string> hosts{};  // sorted, like `nodes`
  std::vector<std::string> nodes{};
  std::string detail{};  // of the first fault
};

/// Charges each fault to the end that has more faults of its kind. A host needs three times as many
/// as the node, or at least two that reach half of the cluster's `node_count`. Equal faults count
/// once.
std::vector<CommonEnd> find_common_ends(std::span<const LinkFault> faults, size_t node_count);

/// One sentence that begins with the common end, and says what to check. It is not escaped.
std::string describe(const CommonEnd& end);
}  // namespace terrace
