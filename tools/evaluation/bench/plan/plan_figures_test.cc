// Goal: the targets of `terrace bench plan` hold for a plan that splits well, and fail for one that
// is slower than computing. Method: measurements of an ideal engine and link, by formula.
#include "tools/evaluation/bench/plan/plan_figures.h"

#include <gtest/gtest.h>

#include <algorithm>

namespace terrace {
namespace {

constexpr PlanModel kIdealModel{1000, 8};
constexpr double kTokenSeconds = 1e-3;  // to compute one token

/// A fully stored prompt over a link that delivers `speed` times as fast as the engine computes.
/// `waste`: factor of the planned time.
PlanCase ideal_case(uint32_t tokens, double speed, double waste) {
  PlanCase out;
  out.link = speed * static_cast<double>(kIdealModel.token_bytes) / kTokenSeconds;
  out.tokens = out.stored_tokens = tokens;
  out.all_stored = true;
  const double compute = tokens * kTokenSeconds;
  const double load = compute / speed;
  PlanCase::Round round;
  round.loaded_tokens = static_cast<uint32_t>(tokens * speed / (1 + speed));
  const double planned = waste * compute * load / (compute + load);
  round.seconds = {compute, load, std::min(compute, load), 0, 0, planned};
  out.rounds.assign(3, round);
  return out;
}

std::vector<PlanCase> ideal_cases(double waste) {
  std::vector<PlanCase> out;
  for (const double speed : {0.3, 1.0, 3.0}) {
    for (const uint32_t tokens : {500u, 2000u}) out.push_back(ideal_case(tokens, speed, waste));
  }
  return out;
}

TEST(PlanFigures, targets_hold_for_an_ideal_split_and_fail_for_a_slow_one) {
  EXPECT_TRUE(all_held(plan_targets(ideal_cases(1), kIdealModel)));
  for (const Target& target : plan_targets(ideal_cases(5), kIdealModel))
    EXPECT_FALSE(target.held()) << target.what;
}

TEST(PlanFigures, no_gain_without_a_link_that_is_as_fast_as_the_engine) {
  const std::vector<PlanCase> fast = {ideal_case(2000, 30, 1)};
  const std::vector<Target> targets = plan_targets(fast, kIdealModel);
  EXPECT_TRUE(std::any_of(targets.begin(), targets.end(),
                          [](const Target& target) { return !target.held(); }));
}

TEST(PlanFigures, the_median_leaves_out_what_was_not_measured) {
  PlanCase one = ideal_case(500, 1, 1);
  one.rounds[0].seconds[static_cast<size_t>(PrefillWay::load_all)] = 0;
  EXPECT_GT(one.seconds(PrefillWay::load_all), 0);
  EXPECT_EQ(one.seconds(PrefillWay::token_split), 0);
}
}  // namespace
}  // namespace terrace
