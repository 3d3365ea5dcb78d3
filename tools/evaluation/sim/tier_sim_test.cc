// Goal: the simulator counts the same hits as a simple LRU cache. Method: a reference LRU of a few
// lines.
#include "tools/evaluation/sim/tier_sim.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <list>
#include <unordered_map>

#include "tools/trace/trace_generator.h"

namespace terrace {
namespace {

std::vector<TraceRequest> generated(uint32_t requests) {
  TraceShape shape;
  shape.requests = requests;
  return generate_trace(shape, 3);
}

TierSimCounts simulate(const std::string& policy, std::span<const TraceRequest> requests,
                       const TierSimOptions& options) {
  TierSim sim(*policy_kind_of(policy), options);
  sim.run(requests);
  return sim.counts();
}

/// Prefix hits of one LRU cache of `capacity` blocks, counted without any code of Terrace.
uint64_t dull_lru_hits(std::span<const TraceRequest> requests, size_t capacity) {
  std::list<uint64_t> order;  // the most recently used first
  std::unordered_map<uint64_t, std::list<uint64_t>::iterator> cache;
  uint64_t hits = 0;
  for (const TraceRequest& request : requests) {
    for (const uint64_t id : request.block_ids) {
      if (!cache.contains(id)) break;
      ++hits;
    }
    const size_t kept = std::min(request.block_ids.size(), capacity);
    for (size_t i = kept; i > 0; --i) {
      const uint64_t id = request.block_ids[i - 1];
      if (const auto it = cache.find(id); it != cache.end()) order.erase(it->second);
      order.push_front(id);
      cache[id] = order.begin();
    }
    for (; order.size() > capacity; order.pop_back()) cache.erase(order.back());
  }
  return hits;
}

TEST(TierSimTest, one_tier_of_lru_counts_what_a_dull_cache_counts) {
  const std::vector<TraceRequest> requests = generated(3000);
  for (const uint64_t blocks : {100u, 700u, 3000u, 20'000u}) {
    TierSimOptions options;
    options.dram_blocks = blocks;
    const TierSimCounts counts = simulate("lru", requests, options);
    EXPECT_EQ(counts.hits(), dull_lru_hits(requests, blocks)) << blocks << " blocks";
  }
}

TEST(TierSimTest, two_tiers_of_lru_hit_what_the_larger_alone_hits) {
  const std::vector<TraceRequest> requests = generated(3000);
  TierSimOptions options;
  options.dram_blocks = 700;
  options.nvme_blocks = 3000;
  const TierSimCounts counts = simulate("lru", requests, options);
  EXPECT_EQ(counts.prefix_hits[static_cast<size_t>(Tier::dram)], dull_lru_hits(requests, 700));
  EXPECT_EQ(counts.hits(), dull_lru_hits(requests, 3000));
}

TEST(TierSimTest, an_endless_cache_saves_the_same_whatever_the_policy) {
  const std::vector<TraceRequest> requests = generated(1000);
  TierSimOptions options;
  options.dram_blocks = unique_blocks(requests);
  const TierSimCounts lru = simulate("lru", requests, options);
  const TierSimCounts value = simulate("value", requests, options);
  EXPECT_EQ(lru.hits(), value.hits());
  EXPECT_DOUBLE_EQ(lru.saved_s, value.saved_s);
  EXPECT_GT(lru.saved_s, 0);
  EXPECT_EQ(lru.writes[static_cast<size_t>(Tier::dram)], options.dram_blocks);
}

TEST(TierSimTest, in_the_order_of_a_node_shards_cost_no_hits) {
  const std::vector<TraceRequest> requests = generated(1000);
  for (const uint64_t nvme_blocks : {0U, 1000U}) {
    TierSimOptions options{
        .dram_blocks = 300, .nvme_blocks = nvme_blocks, .shards = 1, .saving = {}};
    const auto one = static_cast<double>(simulate("learned", requests, options).hits());
    options.shards = 4;
    const uint64_t four = simulate("learned", requests, options).hits();
    EXPECT_NEAR(static_cast<double>(four), one, 0.03 * one) << nvme_blocks;
    const auto dull =
        static_cast<double>(dull_lru_hits(requests, std::max<size_t>(300, nvme_blocks)));
    EXPECT_NEAR(static_cast<double>(simulate("lru", requests, options).hits()), dull, 0.05 * dull);
  }
}
}  // namespace
}  // namespace terrace
