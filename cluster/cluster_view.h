// The members of a cluster at one time. The controller makes it, nodes pass it on, and clients
// follow it. Values.
#pragma once
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/node_id.h"

namespace terrace {

inline constexpr uint32_t kClusterNodesMax = 4096;

struct ClusterMember {
  std::string name;            // its option node_id
  std::string endpoint;        // HOST:PORT of its control port
  double weight = 1;           // its share of new conversations, relative to the others
  std::string failure_domain;  // empty: the node is a domain by itself
  std::string host;            // host_identity(false), by which an engine finds its own node
  NodeState state = NodeState::up;
  std::string index_endpoint{};  // HOST:PORT of the index service that it names; empty: none
  bool operator==(const ClusterMember&) const = default;
};

struct ClusterView {
  uint64_t epoch = 0;                  // grows with every change; 0: there is no view
  std::vector<ClusterMember> members;  // by name
  /// [i]: a prefix with at least so many lookups per second is worth i + 2 copies. Ascends.
  std::vector<double> copy_rates;
  /// Nodes that are gone by silence, also those that have left `members`. Their disks may have
  /// objects.
  std::vector<ClusterMember> lost{};
  bool lists_lost = false;  // false: a controller of release 0.3 has made the view
  bool operator==(const ClusterView&) const = default;

  /// Null: there is no such member.
  const ClusterMember* find(std::string_view name) const;
  /// At least 1.
  uint32_t copies_for(double lookups_per_s) const;
};

/// Never kAnyNode.
NodeId node_id_of(std::string_view name);
}  // namespace terrace
