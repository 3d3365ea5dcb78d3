// Simulates one policy over one cache of equal blocks, and many such simulations in parallel.
//
// A request first looks up its blocks, then uses them
// (tools/evaluation/sim/baselines/block_policy.h). A block is a prefix hit if it and all blocks
// before it in the request are there.
#pragma once
#include <functional>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "tools/evaluation/sim/cache_trace.h"
#include "tools/evaluation/sim/saving_model.h"

namespace terrace {

struct CacheSimJob {
  std::string policy;  // a name of sim_policies()
  uint64_t capacity = 0;
  bool operator==(const CacheSimJob&) const = default;
};

struct CacheSimCounts {
  uint64_t block_hits = 0;
  uint64_t prefix_hits = 0;
  uint64_t writes = 0;         // blocks that requests added to the cache
  double recompute_s = 0;      // to compute the whole trace
  double recompute_hit_s = 0;  // the part of the prefix hits
  double saved_s = 0;          // the same minus the time to load them from DRAM
};

/// The names of all policies, in the order of the manual.
std::vector<std::string> sim_policies();

/// Replaces "all" by all names. kInvalidArgument: one is unknown; the message names the valid ones.
StatusOr<std::vector<std::string>> chosen_policies(std::span<const std::string> names);

/// `progress` is called now and then with the number of requests that were simulated.
CacheSimCounts run_cache_sim(const CacheTrace& trace, const CacheSimJob& job,
                             const SavingModel& saving,
                             const std::function<void(uint64_t)>& progress = {});

/// The results are in the order of `jobs`, whatever the number of threads. `progress` is called by
/// the caller's thread only.
std::vector<CacheSimCounts> run_cache_sims(const CacheTrace& trace,
                                           std::span<const CacheSimJob> jobs,
                                           const SavingModel& saving, unsigned threads,
                                           const std::function<void(uint64_t)>& progress = {});
}  // namespace terrace
