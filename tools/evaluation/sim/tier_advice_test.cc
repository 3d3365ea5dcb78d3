// Goal: the advice reaches the goal if any size does, costs least among the sizes that were tried,
// and follows the prices. Method: a generated trace of conversations.
#include "tools/evaluation/sim/tier_advice.h"

#include <gtest/gtest.h>

#include "tools/trace/trace_generator.h"

namespace terrace {
namespace {

std::vector<TraceRequest> conversations() {
  TraceShape shape;
  shape.requests = 300;
  shape.return_percent = 70;
  return generate_trace(shape, 3);
}

TierAdvice advice_for(double goal_s, const CapacityPrices& prices) {
  static const std::vector<TraceRequest> requests = conversations();
  AdviceOptions options;
  options.prices = prices;
  options.goal_s = goal_s;
  options.threads = 2;
  return advise_tiers(requests, options);
}

TEST(TierAdvice, the_cheapest_sizes_that_reach_the_goal) {
  const TierAdvice easy = advice_for(100, {});
  ASSERT_EQ(easy.goal_s, 100);
  for (const SizedTiers& other : easy.tried) {
    EXPECT_LE(easy.best.total_month(), other.total_month());
  }
  EXPECT_LT(easy.best.compute_month, easy.none.compute_month);
  const double between = (easy.none.first_token_s + easy.best.first_token_s) / 2;
  const TierAdvice harder = advice_for(between, {});
  EXPECT_EQ(harder.goal_s, between);
  EXPECT_LE(harder.best.first_token_s, between);
}

TEST(TierAdvice, a_goal_out_of_reach_becomes_nearly_the_shortest_time) {
  const TierAdvice advice = advice_for(1e-9, {});
  EXPECT_GT(advice.goal_s, 1e-9);
  for (const SizedTiers& other : advice.tried) {
    EXPECT_LE(advice.best.first_token_s, 1.06 * other.first_token_s);
  }
}

TEST(TierAdvice, counts_writes_by_the_day_and_keeps_to_a_budget) {
  std::vector<TraceRequest> requests(401);  // half a day, in which 100 blocks come in turn
  for (size_t i = 0; i < requests.size(); ++i) {
    requests[i].time = std::chrono::hours(1000) + seconds(108 * i);
    requests[i].input_tokens = 512;
    requests[i].block_ids = {i % 100};
  }
  AdviceOptions options;
  options.prices = {1e3, 0, 1};
  options.goal_s = 100;
  const double block = 512 * options.saving.kv_bytes_per_token;
  const TierAdvice advice = advise_tiers(requests, options);
  EXPECT_NEAR(advice.best.nvme_bytes_per_day / block, 200, 1e-6);
  EXPECT_EQ(advice.best.hit_tokens, 301 * 512);
  ASSERT_EQ(advice.by_budget.size(), 4u);
  for (size_t i = 1; i < 4; ++i) {
    const SizedTiers& its = advice.by_budget[i];
    EXPECT_NEAR(its.write_budget / block, 200 >> i, 1e-6);
    EXPECT_LE(its.nvme_bytes_per_day, its.write_budget + 2 * block);
    EXPECT_GT(its.nvme_bytes_per_day, its.write_budget / 2);
    EXPECT_LT(its.hit_tokens, advice.by_budget[i - 1].hit_tokens);
  }
  options.write_budget = 50 * block;
  for (const SizedTiers& its : advise_tiers(requests, options).tried)
    EXPECT_LE(its.nvme_bytes_per_day, 52 * block);
}

TEST(TierAdvice, follows_the_prices) {
  const TierAdvice dear = advice_for(100, {1e6, 1e6, 1});
  const TierAdvice cheap = advice_for(100, {1e-6, 1e-6, 1e3});
  EXPECT_LT(dear.best.dram_blocks + dear.best.nvme_blocks,
            cheap.best.dram_blocks + cheap.best.nvme_blocks);
  EXPECT_LT(dear.dram_gib_gain, 0);
  EXPECT_LT(dear.nvme_gib_gain, 0);
}
}  // namespace
}  // namespace terrace
