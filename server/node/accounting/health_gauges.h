// What is wrong with a node, as numbers for its metrics. The loop writes them, and any thread may
// read them.
#pragma once
#include <array>
#include <cstdint>

#include "base/loop/counter.h"

namespace terrace {

/// In the order of kProblemNames.
enum class Problem : uint8_t {
  slow_link,
  tenant_limit,
  slow_nvme,
  slow_shared_tier,
  late_saves,
  refused_saves,
  nvme_fails,
  shared_tier_fails,
  purges_delayed,
  old_mappings,
  certificate_ends,
  file_refused,
  near_limit,
  index_repaired,
};
inline constexpr std::array kProblemNames = {
    "slow_link",        "tenant_limit", "slow_nvme",         "slow_shared_tier", "late_saves",
    "refused_saves",    "nvme_fails",   "shared_tier_fails", "purges_delayed",   "old_mappings",
    "certificate_ends", "file_refused", "near_limit",        "index_repaired"};
/// What should be equal on all nodes of a cluster.
inline constexpr std::array kSettingNames = {"tokens", "max_age", "namespaces_per_tenant_max",
                                             "shared_bytes_max"};

struct HealthGauges {
  std::array<Counter, kProblemNames.size()> problems;  // 1 while the node has it
  std::array<Counter, kSettingNames.size()> settings;  // digests; 0: the node has no such setting
  Counter pending_purges;
  Counter stale_slabs;
};
}  // namespace terrace
