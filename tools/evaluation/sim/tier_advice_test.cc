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
