// Goal: whatever nodes and clocks do, every chunk is loaded or computed, never both, and a prompt
// is ready about as soon as the chosen split allows, never much later than without a cache. Method:
// a simulated engine and a simulated link, which the fetches share; random lengths, speeds,
// failures, and links that become slow, hang or die in the middle.
#include "client/plan/load_schedule.h"

#include <gtest/gtest.h>

#include <cmath>
#include <limits>
#include <sstream>

#include "client/plan/simulated_prefill.h"

namespace terrace {
namespace {

using ActionKind = LoadAction::Kind;
using Scenario = PrefillScenario;
using Prefill = SimulatedPrefill;

Scenario random_scenario(Prng* prng) {
  const auto log_uniform = [prng](double low, double high) {
    return low * std::pow(high / low, static_cast<double>(prng->below(1001)) / 1000);
  };
  Scenario s;
  s.chunks = static_cast<uint32_t>(log_uniform(1, 300));
  s.rest_chunks = 1 + static_cast<uint32_t>(prng->below(s.chunks));
  s.step_chunks = prng->chance(50) ? 1 : 1 + static_cast<uint32_t>(prng->below(16));
  s.chunk_compute = log_uniform(1e-3, 1);
  s.growth = log_uniform(1e-4, 1e-1);
  s.chunk_load = s.chunk_compute * log_uniform(1e-3, 10);
  s.expected_load = s.chunk_load * log_uniform(0.3, 3);
  return s;
}

std::string text_of(const Scenario& s) {
  std::ostringstream text;
  text << s.chunks << "+" << s.rest_chunks << " chunks in steps of " << s.step_chunks
       << ", compute " << s.chunk_compute << " load " << s.chunk_load << " expected "
       << s.expected_load << " changes at " << s.changes_at << " to " << s.new_speed;
  return text.str();
}

TEST(LoadScheduleTest, layer_inputs_are_a_load_of_their_own_beside_the_rest) {
  Scenario s;
  s.chunk_load = s.expected_load = s.chunk_compute / 4;  // too slow to wait for whole chunks
  LoadScheduleOptions options = options_of(s);
  options.from_inputs = 7;
  LoadSchedule schedule(options, Nanos(0));
  for (const auto& [first, end] : {std::pair{0u, 7u}, std::pair{7u, 20u}}) {
    const LoadAction action = schedule.next(Nanos(0));
    EXPECT_EQ(action.kind, ActionKind::fetch);
    EXPECT_EQ(action.first, first);
    EXPECT_EQ(action.end, end);
  }
  EXPECT_EQ(schedule.next(Nanos(0)).kind, ActionKind::rest);
  Prefill prefill(s, options, 1);
  const double load = s.chunks * s.chunk_load;
  EXPECT_LT(prefill.run(), load + 2 * s.compute(20, 21));
  EXPECT_EQ(prefill.loaded(), 20u);

  s.changes_at = load / 2;  // the node hangs
  s.new_speed = 0;
  Prefill hung(s, options, 1);
  EXPECT_LT(hung.run(), s.changes_at + 1.06 * s.compute_all());  // no chunk was complete
  EXPECT_EQ(hung.loaded(), 0u);
}

TEST(LoadScheduleTest, a_hang_costs_little_in_the_longest_load_of_inputs_that_a_plan_allows) {
  Scenario s;
  const double load = LoadSchedule::kWaitShare * s.compute_all();
  s.chunk_load = s.expected_load = load / s.chunks;
  s.new_speed = 0;
  LoadScheduleOptions options = options_of(s);
  options.from_inputs = 7;
  for (int percent = 0; percent < 100; ++percent) {
    s.changes_at = load * percent / 100;
    EXPECT_LT(Prefill(s, options, 1).run(), 1.10 * s.compute_all()) << percent;
  }
}

TEST(LoadScheduleTest, a_load_of_all_chunks_that_is_on_time_is_never_given_up) {
  for (const uint32_t layers : {1u, 2u, 4u, 8u, 32u}) {
    for (const double relative : {0.3, 0.6, 0.9, 1.1}) {
      Scenario s;
      s.layers = layers;
      s.chunk_load = relative * s.chunk_compute;
      s.expected_load = 0.75 * s.chunk_load;  // as after short loads, which begin with a burst
      LoadScheduleOptions options = options_of(s);
      options.token_split = false;
      Prefill prefill(s, options, 1);
      EXPECT_LT(prefill.run(), 1.01 * s.compute_all()) << layers << " layers, " << relative;
      EXPECT_EQ(prefill.loaded(), s.chunks) << layers << " layers, " << relative;
    }
  }
}

TEST(LoadScheduleTest, the_pause_between_two_layers_of_a_short_prompt_is_no_hang) {
  for (int percent = 10; percent < 130; percent += 5) {
    Scenario s;
    s.chunks = 1;
    s.rest_chunks = 2;
    s.layers = 8;
    s.chunk_compute = 0.1;
    s.chunk_load = s.chunk_compute * percent / 100;
    s.expected_load = 0.75 * s.chunk_load;
    EXPECT_LT(Prefill(s, options_of(s), 1).run(), 1.01 * s.compute_all()) << percent;
  }
}

TEST(LoadScheduleTest, splits_where_loading_and_computing_take_equally_long) {
  Scenario s;
  s.chunks = 40;
  s.growth = 0;
  s.chunk_load = s.expected_load = s.chunk_compute;
  Prefill prefill(s, options_of(s), 1);
  const double took = prefill.run();
  EXPECT_LT(took, s.compute_all() / 1.8);
  EXPECT_NEAR(prefill.loaded(), 20, 2);
}

TEST(LoadScheduleTest, loads_all_at_once_over_a_fast_link) {
  Scenario s;
  s.chunk_load = s.expected_load = 1e-4;
  Prefill prefill(s, options_of(s), 1);
  const double took = prefill.run();
  EXPECT_LT(took, s.compute(20, 21) + 0.004);
  EXPECT_EQ(prefill.loaded(), 20u);
}

/// The time to the first token with the best split between chunks.
double best_time(const Scenario& s) {
  double best = s.compute_all();
  for (uint32_t first = 0; first < s.chunks; ++first) {
    const double front = std::max(s.compute(0, first), (s.chunks - first) * s.chunk_load);
    best = std::min(best, front + s.compute(s.chunks, s.chunks + s.rest_chunks));
  }
  return best;
}

double at_percent(std::vector<double>* values, double percent) {
  std::sort(values->begin(), values->end());
  return (*values)[static_cast<size_t>(static_cast<double>(values->size() - 1) * percent / 100)];
}

TEST(LoadScheduleTest, is_about_as_fast_as_the_best_split) {
  std::vector<double> of_best, of_computing;
  for (uint64_t seed = 0; seed < 2000; ++seed) {
    Prng prng(seed);
    const Scenario s = random_scenario(&prng);
    Prefill prefill(s, options_of(s), seed);
    const double took = prefill.run();
    of_best.push_back((took - s.compute(s.chunks, s.chunks + s.step_chunks)) / best_time(s));
    of_computing.push_back((took - 0.002) / s.compute_all());
    ASSERT_LT(of_computing.back(), 2.1) << "seed=" << seed << " " << text_of(s);
  }
  EXPECT_LT(at_percent(&of_best, 50), 1.01) << "without one step";
  EXPECT_LT(at_percent(&of_best, 99), 1.15) << "without one step";
  EXPECT_LT(at_percent(&of_computing, 99), 1.03);
}

/// Before the client has corrected what it believes, a prompt of a few steps is over.
TEST(LoadScheduleTest, a_short_prompt_over_a_link_that_is_slower_than_expected_costs_little) {
  for (const double believed : {0.3, 0.1, 0.01}) {
    std::vector<double> of_computing;
    for (uint64_t seed = 0; seed < 2000; ++seed) {
      Prng prng(seed);
      Scenario s;
      s.chunks = 1 + static_cast<uint32_t>(prng.below(4));
      s.rest_chunks = 1 + static_cast<uint32_t>(prng.below(3));
      s.chunk_compute = 0.12;
      s.chunk_load = s.chunk_compute * static_cast<double>(1 + prng.below(200)) / 20;
      s.expected_load = believed * s.chunk_load;
      s.delay = static_cast<double>(prng.below(10)) / 1000;
      Prefill prefill(s, options_of(s), seed);
      of_computing.push_back(prefill.run() / s.compute_all());
      ASSERT_LT(of_computing.back(), 1.3) << "seed=" << seed << " " << text_of(s);
    }
    EXPECT_LT(at_percent(&of_computing, 99), 1.10) << "believed " << believed;
  }
}

TEST(LoadScheduleTest, a_link_that_becomes_slow_or_hangs_costs_little) {
  std::vector<double> of_computing;
  for (uint64_t seed = 0; seed < 2000; ++seed) {
    Prng prng(seed);
    Scenario s = random_scenario(&prng);
    s.step_chunks = 1;
    s.chunks += 10;
    s.changes_at = s.compute_all() * static_cast<double>(prng.below(1000)) / 1000;
    s.new_speed = prng.chance(50) ? 0 : 0.1;
    Prefill prefill(s, options_of(s), seed);
    of_computing.push_back((prefill.run() - 0.002) / s.compute_all());
    ASSERT_LT(of_computing.back(), 1.15) << "seed=" << seed << " " << text_of(s);
  }
  EXPECT_LT(at_percent(&of_computing, 99), 1.05);
}

/// The worst time of `steps` steps relative to computing, over links and moments of the fault.
double worst_after_fault(uint32_t steps, double new_speed) {
  Scenario s{.chunks = steps - 1, .layers = 8, .chunk_compute = 0.1, .growth = 0.1};
  s.new_speed = new_speed;
  double worst = 0;
  for (const double slower : {0.01, 0.03, 0.1, 0.3, 1.0, 3.0}) {
    s.chunk_load = s.expected_load = slower * s.compute_all() / steps;
    for (int moment = 0; moment < 200; ++moment) {
      s.changes_at = std::min(s.compute_all(), s.chunk_load * s.chunks) * moment / 200;
      worst = std::max(worst, Prefill(s, options_of(s), 1).run() / s.compute_all());
    }
  }
  return worst;
}

TEST(LoadScheduleTest, a_fault_costs_little_at_every_moment_of_the_load) {
  for (const double new_speed : {0.0, 0.1}) {
    EXPECT_LE(worst_after_fault(41, new_speed), 1.07) << new_speed;
    EXPECT_LE(worst_after_fault(12, new_speed), 1.10) << new_speed;
    EXPECT_LE(worst_after_fault(8, new_speed), 1.15) << new_speed;
    EXPECT_LE(worst_after_fault(4, new_speed), 1.26) << new_speed;
  }
}

TEST(LoadScheduleTest, every_chunk_is_loaded_or_computed_whatever_happens) {
  for (uint64_t seed = 0; seed < 1500; ++seed) {
    Prng prng(seed);
    Scenario s = random_scenario(&prng);
    s.speed_known = prng.chance(70);
    s.by_layer = prng.chance(70);
    s.fails_percent = prng.chance(50) ? static_cast<double>(prng.below(101)) : 0;
    s.changes_at = s.compute_all() * static_cast<double>(prng.below(1000)) / 1000;
    s.new_speed = prng.chance(50) ? 0 : 0.1;
    LoadScheduleOptions options = options_of(s);
    options.token_split = prng.chance(70);
    options.fetch_chunks = 1 + static_cast<uint32_t>(prng.below(100));
    options.end = static_cast<uint32_t>(prng.below(s.chunks + 2));
    const double odd[] = {0, -1, std::numeric_limits<double>::infinity(), std::nan("")};
    if (prng.chance(20)) options.chunk_seconds = odd[prng.below(4)];
    for (uint32_t i = 0; i < s.chunks; ++i)
      options.loadable[i] = !prng.chance(static_cast<uint32_t>(seed % 3));
    Prefill prefill(s, options, seed);
    const uint64_t cancel_after = prng.chance(50) ? prng.below(30) : ~uint64_t{0};
    uint64_t actions = 0;
    prefill.before_each_action = [&] {
      if (actions++ == cancel_after) prefill.schedule().cancel();
    };
    if (prng.chance(30)) {  // a clock that jumps, an hour at most
      prefill.read_clock = [&prng](double now) {
        const auto jump = prng.chance(10) ? static_cast<int64_t>(prng.below(7200)) - 3600 : 0;
        return Nanos(static_cast<int64_t>(now * 1e9)) + seconds(jump);
      };
    }
    prefill.run();
    ASSERT_FALSE(::testing::Test::HasFailure()) << "seed=" << seed << " " << text_of(s);
  }
}

TEST(LoadScheduleTest, prompts_of_no_and_of_a_million_tokens) {
  Scenario none;
  none.chunks = 0;
  EXPECT_GT(Prefill(none, options_of(none), 1).run(), 0);
  Scenario million;
  million.chunks = 4000;  // of 250 tokens
  million.growth = 1e-4;
  million.expected_load = million.chunk_load = 0.05;
  Prefill prefill(million, options_of(million), 1);
  EXPECT_LT(prefill.run(), 0.6 * million.compute_all());
  EXPECT_EQ(prefill.loaded() + prefill.computed(), 4000u);
}
}  // namespace
}  // namespace terrace
