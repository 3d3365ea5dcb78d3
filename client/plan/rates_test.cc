// Goal: the client learns how fast nodes deliver and how fast the engine computes, follows changes,
// forgets slowly, and survives any clock. Method: samples of links with known rates, with noise;
// the time is an argument.
#include "client/plan/rates.h"

#include <gtest/gtest.h>

#include <cmath>

#include "base/system/prng.h"

namespace terrace {
namespace {

using std::chrono::hours;
using std::chrono::minutes;

Nanos nanos_of(double seconds) {
  return Nanos(static_cast<int64_t>(seconds * 1e9));
}

TierBytes from_tier(Tier tier, uint64_t bytes) {
  TierBytes out{};
  out[static_cast<size_t>(tier)] = bytes;
  return out;
}

/// A link, and loads of random sizes over it, one each second, that take up to 20 % more or less.
struct NoisyLink {
  double bytes_per_s;
  double delay_s;
  Tier tier = Tier::nvme;

  void load(NodeMeasurements* into, int count, Nanos* now, Prng* prng) const {
    for (int i = 0; i < count; ++i) {
      const uint64_t bytes = uint64_t{10'000} << prng->below(15);
      const double noise = 0.8 + static_cast<double>(prng->below(401)) / 1000;
      *now += seconds(1);
      into->add(from_tier(tier, bytes),
                nanos_of(noise * (delay_s + static_cast<double>(bytes) / bytes_per_s)), *now);
    }
  }
};

TEST(RatesTest, small_loads_over_a_slow_link_teach_its_rate) {
  NodeMeasurements node;
  for (int i = 1; i <= 8; ++i) node.add(from_tier(Tier::dram, 250'000), nanos_of(0.25), seconds(i));
  EXPECT_NEAR(node.rate(Tier::dram, seconds(8)).rate.bytes_per_s, 1e6, 0.15e6);
}

TEST(RatesTest, learns_rate_and_delay_of_a_tier) {
  for (const NoisyLink link :
       {NoisyLink{1e9, 5e-3}, NoisyLink{5e9, 1e-4}, NoisyLink{1e10, 5e-3}, NoisyLink{1e8, 1e-3}}) {
    Nanos now(0);
    Prng prng(1);
    NodeMeasurements node;
    EXPECT_EQ(node.rate(link.tier, now).confidence, 0);
    link.load(&node, 1, &now, &prng);
    const double first = node.rate(link.tier, now).confidence;
    link.load(&node, 100, &now, &prng);
    const MeasuredRate measured = node.rate(link.tier, now);
    EXPECT_NEAR(measured.rate.bytes_per_s / link.bytes_per_s, 1, 0.3) << link.bytes_per_s;
    EXPECT_GT(measured.confidence, first);
    EXPECT_LT(measured.confidence, 1);
    EXPECT_EQ(node.rate(Tier::shared, now).confidence, 0);
    if (link.delay_s < 5e-3) continue;
    EXPECT_NEAR(measured.rate.delay_s / link.delay_s, 1, 0.3) << link.bytes_per_s;
  }
}

TEST(RatesTest, follows_a_slow_down_to_a_tenth_within_eight_loads) {
  Nanos now(0);
  Prng prng(2);
  NodeMeasurements node;
  NoisyLink{5e9, 1e-4}.load(&node, 50, &now, &prng);
  for (int i = 0; i < 8; ++i) node.add(from_tier(Tier::nvme, 1 << 30), nanos_of(2.15), now);
  EXPECT_NEAR(node.rate(Tier::nvme, now).rate.bytes_per_s / 5e8, 1, 0.3);
}

TEST(RatesTest, one_load_that_was_held_up_changes_little) {
  Nanos now(0);
  Prng prng(3);
  NodeMeasurements node;
  NoisyLink{5e9, 1e-4}.load(&node, 50, &now, &prng);
  node.add(from_tier(Tier::nvme, 1 << 30), hours(3), now);  // the machine was suspended
  EXPECT_GT(node.rate(Tier::nvme, now).rate.bytes_per_s, 2e9);
}

TEST(RatesTest, a_load_from_two_tiers_teaches_the_slower_one) {
  NodeMeasurements node;
  TierBytes both = from_tier(Tier::dram, 100 << 20);
  both[static_cast<size_t>(Tier::shared)] = 100 << 20;
  for (int i = 0; i < 20; ++i) node.add(both, nanos_of(2), Nanos(i));
  EXPECT_NEAR(node.rate(Tier::shared, Nanos(20)).rate.bytes_per_s / 52e6, 1, 0.2);
  EXPECT_GT(node.rate(Tier::dram, Nanos(20)).rate.bytes_per_s, 5e8);
}

TEST(RatesTest, what_is_old_fades_until_the_tier_is_worth_a_try) {
  Nanos now(0);
  Prng prng(4);
  NodeMeasurements node;
  const double unmeasured = node.rate(Tier::nvme, now).rate.bytes_per_s;
  NoisyLink{1e7, 1e-4}.load(&node, 20, &now, &prng);
  double last = node.rate(Tier::nvme, now).rate.bytes_per_s;
  EXPECT_LT(last, 2e7);
  for (int i = 1; i < 100; ++i) {
    const double faded = node.rate(Tier::nvme, now + i * minutes(1)).rate.bytes_per_s;
    EXPECT_GE(faded, last);
    last = faded;
  }
  EXPECT_GT(last, unmeasured * 0.9);
  EXPECT_LT(node.rate(Tier::nvme, now + hours(2)).confidence, 0.01);
}

TEST(RatesTest, a_load_that_brought_nothing_delays_every_tier) {
  Measurements client(2);
  client.add_load(1, {}, false, seconds(3), Nanos(1));  // only misses
  EXPECT_EQ(client.loads()[1].rate(Tier::dram, Nanos(1)).confidence, 0);
  client.add_load(1, {}, true, seconds(3), Nanos(1));
  for (size_t t = 0; t < kTierCount; ++t) {
    EXPECT_GE(client.loads()[1].rate(static_cast<Tier>(t), Nanos(1)).rate.delay_s, 2.99);
    EXPECT_LT(client.loads()[0].rate(static_cast<Tier>(t), Nanos(1)).rate.delay_s, 0.1);
  }
}

TEST(RatesTest, a_load_that_is_cancelled_at_once_says_nothing) {
  NodeMeasurements node;
  node.add_given_up(microseconds(20), Nanos(1));
  EXPECT_EQ(node.rate(Tier::dram, Nanos(1)).confidence, 0);
}

TEST(RatesTest, each_load_that_stalls_after_a_burst_lowers_the_rate) {
  NodeMeasurements node;
  double before = node.rate(Tier::dram, Nanos(1)).rate.bytes_per_s;
  for (int i = 0; i < 10; ++i) {
    node.add_stalled(from_tier(Tier::dram, 128 << 10), milliseconds(20), Nanos(1));
    const double after = node.rate(Tier::dram, Nanos(1)).rate.bytes_per_s;
    EXPECT_LT(after, 0.8 * before) << i;
    before = after;
  }
}

TEST(RatesTest, a_node_that_delivers_again_is_as_fast_as_before) {
  Nanos now(0);
  Prng prng(3);
  NodeMeasurements node;
  const NoisyLink link{1e9, 1e-3};
  link.load(&node, 40, &now, &prng);
  const double usual = node.rate(link.tier, now).rate.delay_s;
  for (int i = 0; i < 3; ++i) node.add_given_up(seconds(1), now);
  EXPECT_GE(node.rate(link.tier, now).rate.delay_s, 0.99);
  link.load(&node, 1, &now, &prng);
  EXPECT_LT(node.rate(link.tier, now).rate.delay_s, 3 * usual);
}

TEST(RatesTest, prefill_times_by_length) {
  PrefillMeasurements engine;
  EXPECT_FALSE(engine.times().known());
  const auto took = [](double n) { return 1e-3 + 5e-5 * n + 1e-9 * n * n; };
  Prng prng(5);
  for (int i = 0; i < 300; ++i) {
    const uint64_t tokens = 1 + prng.below(uint64_t{32} << prng.below(11));
    const double noise = 0.9 + static_cast<double>(prng.below(201)) / 1000;
    engine.add(tokens, nanos_of(noise * took(static_cast<double>(tokens))), seconds(i));
  }
  for (const double tokens : {200.0, 1000.0, 5000.0, 20'000.0}) {
    EXPECT_NEAR(engine.times().of_first(tokens) / took(tokens), 1, 0.2) << tokens;
  }
  const PrefillTime times = engine.times();
  for (int tokens = 1; tokens < 2'000'000; tokens += 1 + tokens / 4) {
    EXPECT_LE(times.of_first(tokens), times.of_first(tokens * 1.3));
  }
  EXPECT_GT(engine.confidence(1000), engine.confidence(1'000'000));
}

TEST(RatesTest, a_faster_engine_replaces_old_prefill_times) {
  PrefillMeasurements engine;
  for (int i = 0; i < 20; ++i) {
    engine.add(1000, seconds(1), Nanos(0));
    engine.add(8000, seconds(8), Nanos(0));
  }
  for (int i = 0; i < 12; ++i) engine.add(1000, milliseconds(100), hours(1));
  EXPECT_NEAR(engine.times().of_first(1000), 0.1, 0.02);
  EXPECT_NEAR(engine.times().of_first(8000), 0.8, 0.2);  // that of an hour ago does not count
}

TEST(RatesTest, two_prefill_times_replace_a_wrong_first_one_but_one_replaces_nothing) {
  for (const Nanos wrong : {Nanos(milliseconds(1)), Nanos(seconds(1000))}) {
    PrefillMeasurements engine;
    engine.add(1000, wrong, Nanos(0));
    for (int i = 0; i < 2; ++i) engine.add(1000, seconds(1), Nanos(0));
    EXPECT_NEAR(engine.times().of_first(1000), 1, 0.01);
    for (int i = 0; i < 4; ++i) engine.add(1000, seconds(1), Nanos(0));
    engine.add(1000, wrong, Nanos(0));
    EXPECT_NEAR(engine.times().of_first(1000), 1.1, 0.6);
  }
}

TEST(RatesTest, any_clock_and_any_sample_leave_usable_rates) {
  const int64_t odd[] = {0,
                         -1,
                         1,
                         std::numeric_limits<int64_t>::max() / 4,
                         std::numeric_limits<int64_t>::min() / 4,
                         1'000'000};
  const uint64_t sizes[] = {0, 1, 1 << 20, ~uint64_t{0}};
  for (uint64_t seed = 0; seed < 200; ++seed) {
    Prng prng(seed);
    const auto any = [&] { return Nanos(odd[prng.below(std::size(odd))]); };
    NodeMeasurements node;
    PrefillMeasurements engine;
    for (int i = 0; i < 50; ++i) {
      TierBytes bytes{};
      for (uint64_t& b : bytes) b = sizes[prng.below(std::size(sizes))];
      node.add(bytes, any(), any());
      if (prng.chance(10)) node.add_given_up(any(), any());
      if (prng.chance(10)) node.add_stalled(bytes, any(), any());
      engine.add(sizes[prng.below(std::size(sizes))], any(), any());
      for (size_t t = 0; t < kTierCount; ++t) {
        const MeasuredRate measured = node.rate(static_cast<Tier>(t), any());
        ASSERT_TRUE(measured.rate.bytes_per_s > 0 && std::isfinite(measured.rate.bytes_per_s));
        ASSERT_TRUE(measured.rate.delay_s > 0 && measured.rate.delay_s < 3601);
        ASSERT_TRUE(measured.confidence >= 0 && measured.confidence < 1);
      }
      ASSERT_TRUE(std::isfinite(engine.times().of_first(1e6)));
    }
    // After ordinary loads the expected time is right again.
    const Nanos now = seconds(1);
    NodeMeasurements calm = node;
    for (int i = 0; i < 60; ++i) calm.add(from_tier(Tier::dram, 1 << 30), seconds(1), now);
    const LoadRate rate = calm.rate(Tier::dram, now).rate;
    ASSERT_NEAR(rate.delay_s + 1.07e9 / rate.bytes_per_s, 1, 0.1) << "seed=" << seed;
  }
}

TEST(RatesTest, follows_a_change_by_a_hundred_times_within_two_loads) {
  NodeMeasurements node;
  TierBytes gigabyte{};
  gigabyte[static_cast<size_t>(Tier::dram)] = 1'000'000'000;
  const Nanos now = seconds(1);
  for (int i = 0; i < 20; ++i) node.add(gigabyte, seconds(1), now);
  for (const int took_s : {100, 1}) {
    for (int i = 0; i < 2; ++i) node.add(gigabyte, seconds(took_s), now);
    EXPECT_NEAR(node.rate(Tier::dram, now).rate.bytes_per_s * took_s, 1e9, 1e7) << took_s;
  }
}
}  // namespace
}  // namespace terrace
