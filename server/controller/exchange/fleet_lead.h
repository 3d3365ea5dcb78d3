// Pools the nodes' evidence that the learned order of eviction leads over LRU order
// (storage/policy/guard/policy_guard.h). Pure.
#pragma once
#include <algorithm>
#include <cmath>
#include <map>
#include <string>

#include "server/controller/exchange/node_table.h"

namespace terrace {

inline constexpr Nanos kLeadLifetime = seconds(300);
/// Of one node. It alone cannot take the pool beyond chance.
inline constexpr double kNodeLeadMax = 3;

/// In standard deviations, by Stouffer's method. Nodes without evidence do not count.
inline double fleet_lead(const std::map<std::string, NodeRecord>& nodes, Nanos now) {
  double sum = 0;
  double count = 0;
  for (const auto& [name, node] : nodes) {
    if (!std::isnormal(node.lead) || now - node.seen > kLeadLifetime) continue;
    sum += std::clamp(node.lead, -kNodeLeadMax, kNodeLeadMax);
    ++count;
  }
  return count == 0 ? 0 : sum / std::sqrt(count);
}
}  // namespace terrace
