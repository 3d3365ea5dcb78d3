// Goal: a node that is killed at any step, and whose memory survives, serves no wrong byte. It has
// every object that it acknowledged, in DRAM or on NVMe, and none whose erase was acknowledged.
// This also holds if it is killed during recovery, or if bits flip in the surviving memory. Method:
// as crash_test.cc, with a keeper. The kill also loses unsynced data. The canary finds memory that
// is older than the kill, and must be detected.
#include <gtest/gtest.h>

#include "tests/crash/crash_run.h"

namespace terrace::testing {
namespace {

TEST(WarmCrashTest, no_kill_loses_or_raises_what_was_acknowledged) {
  uint64_t cuts = 0, taken_back = 0, starts_cut = 0, slabs_replaced = 0;
  for (const uint64_t seed : seeds_of_run(20)) {
    const CrashResult result = run_lives({.seed = seed, .lives = 60, .warm = true});
    ASSERT_EQ(result.failure, "") << "seed " << seed;
    EXPECT_EQ(result.failed_checks, 0u) << "what was committed is whole; seed " << seed;
    cuts += result.cuts_under_way;
    taken_back += result.taken_back;
    starts_cut += result.starts_cut;
    slabs_replaced += result.slabs_replaced;
  }
  RecordProperty("cuts", static_cast<int>(cuts));
  RecordProperty("taken_back", static_cast<int>(taken_back));
  EXPECT_GE(cuts, part_of_run(800)) << "in the middle of work";
  EXPECT_GE(taken_back, part_of_run(5'000));
  EXPECT_GE(starts_cut, part_of_run(50));
  EXPECT_GE(slabs_replaced, part_of_run(30));
}

TEST(WarmCrashTest, no_kill_gives_wrong_bytes_while_both_tiers_are_reused) {
  for (const uint64_t seed : seeds_of_run(8)) {
    const CrashResult result = run_lives(
        {.seed = seed, .lives = 30, .device_bytes = 2 * kMiB, .evicting = true, .warm = true});
    ASSERT_EQ(result.failure, "") << "seed " << seed;
    EXPECT_GT(result.evictions, 0u) << "seed " << seed;
  }
}

TEST(WarmCrashTest, no_kill_costs_a_promise_while_dram_is_resized) {
  uint64_t cuts = 0, taken_back = 0, resizes = 0;
  for (const uint64_t seed : seeds_of_run(12)) {
    const CrashResult result =
        run_lives({.seed = seed, .lives = 40, .warm = true, .resizes = true});
    ASSERT_EQ(result.failure, "") << "seed " << seed;
    EXPECT_EQ(result.failed_checks, 0u) << "what was committed is whole; seed " << seed;
    cuts += result.cuts_under_way;
    taken_back += result.taken_back;
    resizes += result.resizes;
  }
  EXPECT_GE(cuts, part_of_run(300)) << "in the middle of work";
  EXPECT_GE(taken_back, part_of_run(500));
  EXPECT_GE(resizes, part_of_run(100));
}

TEST(WarmCrashTest, flipped_bits_are_misses) {
  uint64_t failed_checks = 0;
  for (const uint64_t seed : seeds_of_run(8)) {
    const CrashResult result = run_lives({.seed = seed, .lives = 40, .warm = true, .flips = 60});
    ASSERT_EQ(result.failure, "") << "seed " << seed;
    ASSERT_EQ(result.wrong, 0u) << "seed " << seed;
    failed_checks += result.failed_checks;
  }
  EXPECT_GE(failed_checks, part_of_run(50));
}

TEST(WarmCrashTest, the_canary_with_older_memory_is_caught) {
  const std::vector<uint64_t> seeds = seeds_of_run(5);
  uint64_t caught = 0;
  for (const uint64_t seed : seeds) {
    // Slab names and threads vary for the same seed, and 40 lives can pass without a risen object.
    const CrashResult result = run_lives({.seed = seed, .lives = 80, .warm = true, .stale = true});
    if (result.risen > 0) ++caught;
    ASSERT_EQ(result.wrong, 0u) << "even then no wrong byte; seed " << seed;
  }
  EXPECT_EQ(caught, seeds.size());
}
}  // namespace
}  // namespace terrace::testing
