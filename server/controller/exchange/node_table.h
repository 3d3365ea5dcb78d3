// What the controller remembers of each node that asked it, for the status and the metrics.
// Thread-confined.
#pragma once
#include <cstdint>
#include <map>
#include <string>

#include "base/clock.h"
#include "server/controller/parameters/fleet_state.h"

namespace terrace {

struct NodeRecord {
  Nanos seen{0};
  ParameterVersion version;  // that it got last
  uint64_t merged = 0;       // reports
  uint64_t clipped = 0;      // of them, those that would have counted too much
  uint64_t refused = 0;
  std::string refusal;  // the latest
  double lead = 0;      // as in ExchangeRequest.learned_lead
};

class NodeTable {
 public:
  /// The record of a node, which is made if there is none. A full table forgets the node that has
  /// been silent for the longest time.
  NodeRecord& seen(const std::string& node, Nanos now);
  const std::map<std::string, NodeRecord>& all() const { return records_; }

 private:
  static constexpr size_t kNodesMax = 4096;
  std::map<std::string, NodeRecord> records_;
};
}  // namespace terrace
