// Simulates how much time an eviction policy saves on a trace. It runs the node's own policies over
// two tiers of blocks and moves no data. Deterministic, single-threaded.
//
// A request first looks up its blocks. A block is a prefix hit if it and all blocks before it in
// the request are stored. Then the request uses its blocks, last to first, and stores the missing
// ones; none of them is evicted meanwhile. If a request is longer than DRAM, only its first blocks
// that fit are used and stored.
//
// With `shards` it works in the order of a node instead. Each block is an object for each shard.
// The client reports the whole prompt, loads the hit, and puts the rest from first to last. Only
// the policy protects the prompt meanwhile. Whole units leave together, as in
// storage/placement/evictor.h.
//
// A stored block is written to DRAM and, if its value reaches the price of NVMe (the value of the
// block that would be evicted for it), also to NVMe. Eviction from DRAM tries that again for a
// block without an NVMe copy. Eviction from NVMe removes the block from DRAM too.
#pragma once
#include <array>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "storage/policy/policy_kind.h"
#include "tools/evaluation/sim/saving_model.h"
#include "tools/trace/trace.h"

namespace terrace {

/// What one request found.
struct SimulatedLookup {
  double prefill_s = 0;  // to load the prefix hits and compute the rest
  double hit_tokens = 0;
};

struct TierSimOptions {
  uint64_t dram_blocks = 0;
  uint64_t nvme_blocks = 0;  // 0: no NVMe tier
  uint32_t block_tokens = 512;
  uint32_t shards = 0;        // 0: the order of the published simulations
  uint32_t promote_hits = 1;  // hits on NVMe before a block is promoted to DRAM
  SavingModel saving;
  std::function<void(const SimulatedLookup&)> on_lookup{};  // optional; of each request, in order
  /// The nodes' write budget; 0: none. Its balance begins at 0, so that a short trace cannot write
  /// more than its share of a day.
  uint64_t nvme_bytes_per_day = 0;
};

struct TierSimCounts {
  uint64_t requests = 0;
  uint64_t references = 0;  // block ids in all requests
  uint64_t unique = 0;
  uint64_t block_hits = 0;
  std::array<uint64_t, kTierCount> prefix_hits{};
  std::array<uint64_t, kTierCount> writes{};  // blocks written to a tier
  uint64_t promotions = 0;
  double recompute_s = 0;  // to compute the whole trace
  double saved_s = 0;      // recomputation time of the prefix hits minus their loading time
  uint64_t policy_bytes = 0;

  uint64_t hits() const;
  /// Prefix hits in percent of the references.
  double prefix_percent(Tier tier) const;
};

class TierSim {
 public:
  TierSim(PolicyKind policy, const TierSimOptions& options);
  ~TierSim();
  /// `requests` must be in order of time. Later calls continue the simulation.
  void run(std::span<const TraceRequest> requests);
  const TierSimCounts& counts() const;

 private:
  class Core;
  std::unique_ptr<Core> core_;
};

/// Number of different blocks in a trace.
uint64_t unique_blocks(std::span<const TraceRequest> requests);
}  // namespace terrace
