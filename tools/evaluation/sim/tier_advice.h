// Which sizes of DRAM and NVMe cost least for a trace, while answers begin in time. Simulates many
// sizes in parallel, the promising ones in smaller steps. No I/O, no clock.
#pragma once
#include <cstdint>
#include <functional>
#include <span>
#include <vector>

#include "tools/evaluation/sim/tier_sim.h"

namespace terrace {

/// In any currency.
struct CapacityPrices {
  double dram_gib_month = 2.5;
  double nvme_gib_month = 0.08;
  double compute_hour = 2;  // of one engine
};

struct AdviceOptions {
  CapacityPrices prices;
  double goal_s = 1;       // until an answer begins, without waiting for an engine
  double percentile = 90;  // of the requests that reach the goal
  PolicyKind policy = kDefaultPolicy;
  uint32_t block_tokens = 512;
  SavingModel saving;
  unsigned threads = 1;
  double write_budget = 0;  // bytes that all nodes may write to NVMe in a day; 0: no limit
};

/// What one pair of sizes gives.
struct SizedTiers {
  uint64_t dram_blocks = 0;
  uint64_t nvme_blocks = 0;
  double first_token_s = 0;       // at the percentile
  double storage_month = 0;       // price of the tiers
  double compute_month = 0;       // price of the engines' time for prompts
  double hit_tokens = 0;          // of all requests, from the tiers
  double write_budget = 0;        // as in AdviceOptions
  double nvme_bytes_per_day = 0;  // written
  double total_month() const { return storage_month + compute_month; }
};

struct TierAdvice {
  SizedTiers none;                // without a cache: one block of DRAM
  std::vector<SizedTiers> tried;  // by total price
  /// The given goal, or if no size reaches it, nearly the shortest time that one gives.
  double goal_s = 0;
  SizedTiers best;  // the cheapest that reaches goal_s
  /// What one more GiB than `best` saves in a month, beyond its price.
  double dram_gib_gain = 0;
  double nvme_gib_gain = 0;
  /// The sizes of `best` without a write budget, and with a half, a quarter and an eighth of the
  /// writes that they then make. Empty: `best` has no NVMe.
  std::vector<SizedTiers> by_budget;
};

/// `requests`: in order of time, at least one with a block. `progress` is called by the caller's
/// thread with the simulations that have ended, and how many there will be.
TierAdvice advise_tiers(std::span<const TraceRequest> requests, const AdviceOptions& options,
                        const std::function<void(size_t done, size_t all)>& progress = {});
}  // namespace terrace
