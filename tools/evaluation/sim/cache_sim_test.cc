// Goal: every policy keeps to its capacity and survives odd traces. Method: generated traces, some
// with defects.
#include "tools/evaluation/sim/cache_sim.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <limits>

#include "base/system/prng.h"
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/trace/trace_generator.h"

namespace terrace {
namespace {

#ifdef TERRACE_SANITIZED
constexpr uint64_t kDamagedTraces = 1;  // each has every defect dozens of times
#else
constexpr uint64_t kDamagedTraces = 4;
#endif

std::vector<TraceRequest> conversations(uint32_t requests, uint64_t seed) {
  TraceShape shape;
  shape.requests = requests;
  return generate_trace(shape, seed);
}

/// Clocks that jump back, broken prefixes, blocks twice in a request, missing fields, no blocks.
std::vector<TraceRequest> damaged(uint64_t seed) {
  std::vector<TraceRequest> requests = conversations(600, seed);
  Prng random(seed);
  for (TraceRequest& request : requests) {
    const uint64_t defect = random.below(12);
    if (defect == 0) request.time = Nanos(0);
    if (defect == 1) request.time = request.time * 1000;
    if (defect == 2) std::reverse(request.block_ids.begin(), request.block_ids.end());
    if (defect == 3) request.block_ids.push_back(request.block_ids.front());
    if (defect == 4) request.block_ids.insert(request.block_ids.end(), 3, request.block_ids.back());
    if (defect == 5) request.input_tokens = request.output_tokens = 0;
    if (defect == 6) request.input_tokens = request.output_tokens = ~uint64_t{0};
    if (defect == 7) request.turn = request.session = -1;
    if (defect == 8) request.category = ~uint32_t{0};
    if (defect == 9) request.turn = std::numeric_limits<int64_t>::max();
    if (defect == 10) request.block_ids.clear();
  }
  return requests;
}

TEST(CacheSim, every_policy_survives_damaged_traces_at_every_capacity) {
  for (uint64_t seed = 0; seed < kDamagedTraces; ++seed) {
    const CacheTrace trace(damaged(seed), 512);
    for (const std::string& policy : sim_policies()) {
      for (const uint64_t capacity : {0u, 1u, 2u, 3u, 17u, 200u, 5000u}) {
        SCOPED_TRACE(policy + " with " + std::to_string(capacity));
        const CacheSimCounts counts = run_cache_sim(trace, {policy, capacity}, {});
        EXPECT_LE(counts.prefix_hits, counts.block_hits);
        EXPECT_LE(counts.block_hits, trace.references());
        EXPECT_LE(counts.recompute_hit_s, counts.recompute_s);
        EXPECT_TRUE(capacity > 0 || counts.block_hits + counts.writes == 0);
      }
    }
  }
}

TEST(CacheSim, a_cache_for_all_blocks_hits_whatever_was_there_before) {
  const CacheTrace trace(conversations(1000, 9), 512);
  for (const Baseline& baseline : baselines()) {
    // These two refuse blocks while there is room, or give each part of the cache a fixed share.
    if (std::string_view(baseline.name) == "w-tinylfu") continue;
    const CacheSimCounts counts =
        run_cache_sim(trace, {baseline.name, 2 * trace.unique_blocks()}, {});
    EXPECT_EQ(counts.block_hits, trace.references() - trace.unique_blocks()) << baseline.name;
  }
}

TEST(CacheSim, names_the_policies_that_exist) {
  const std::string all[] = {"lru", "all"};
  EXPECT_EQ(*chosen_policies(all), sim_policies());
  const std::string wrong[] = {"lruu"};
  const Status status = chosen_policies(wrong).status();
  EXPECT_EQ(status.code(), StatusCode::kInvalidArgument);
  EXPECT_NE(status.message().find("s3-fifo"), std::string::npos) << status.message();
}
}  // namespace
}  // namespace terrace
