// Measures what matters to an engine that computes while it loads: the time until the first layer
// is ready, and the gaps between the following layers, compared with the gaps of a raw socket
// stream. One fetch is in flight. Also describes a paged cache for fetches. Single-threaded.
#pragma once
#include <span>
#include <vector>

#include "tools/evaluation/bench/rig.h"

namespace terrace {

class LayerBench {
 public:
  /// Runs one round: fetches of layer 0 alone, fetches of whole chunks layer by layer, and the raw
  /// stream for `stream_for`. The memory of `session` must be the destination of `chunks`.
  Status round(Chunks* chunks, const BenchOptions& options, Nanos stream_for,
               BenchSession* session);
  /// Bytes fetched in all rounds.
  uint64_t bytes() const { return bytes_; }
  /// Adds the times to the report, and for DRAM also their targets.
  void report(const BenchOptions& options, BenchReport* report) const;

 private:
  /// Fetches the first `layers` of some chunks. Records the time until layer 0 in `first`.
  Status fetch(const Chunks& chunks, uint32_t layers, BenchSession* session, Latencies* first);

  uint64_t bytes_ = 0;
  Latencies alone_, first_, gaps_, raw_gaps_;  // of all rounds, for the printed percentiles
  std::vector<double> first_ratios_;           // per round: p50 of the first layer / p50 alone
  std::vector<double> jitters_;                // per round: p99 gap / its limit
};

/// A paged KV cache in the destination of the chunks. The planes follow each other, and each has
/// the blocks of all chunks. The blocks of a chunk are at random positions in it.
struct PagedCache {
  std::vector<PoolSegment> pool;
  std::vector<std::vector<uint32_t>> blocks;  // by chunk
};
/// kInvalidArgument: a chunk is not a whole number of blocks of `tokens_per_block`.
StatusOr<PagedCache> paged_cache(const Chunks& chunks, uint32_t tokens_per_block, RegionId region);
/// Compares the cache with the source. kDataLoss: a block differs.
Status expect_in_cache(Chunks* chunks, const PagedCache& cache);
}  // namespace terrace
