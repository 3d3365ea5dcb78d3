// Goal: rows that were acknowledged as durable exist after a power cut at any step, and erased rows
// do not reappear. Method: the real store over a simulated file system whose power is cut after
// every step of a scenario, for many seeds. The canary without syncs must fail the same check.
#include <gtest/gtest.h>

#include <map>
#include <string>

#include "tests/crash/crash_run.h"
#include "tests/sim/metadata_world.h"

namespace terrace::testing {
namespace {

/// Puts and erases rows until the power fails after `steps`, then compares the rows with the
/// acknowledged changes. Returns the number of differences.
size_t broken_promises(uint64_t seed, uint64_t steps, bool sync) {
  MetadataWorld world(seed);
  world.options.sync = sync;
  world.options.write_buffer_bytes = 64 << 10;  // so that files are flushed and compacted too
  EXPECT_TRUE(world.open().ok());
  world.disk.cut_after(steps);
  Prng prng(seed);
  // Number -> the row exists. Without rows whose last change was not acknowledged.
  std::map<uint64_t, bool> promised;
  for (uint64_t i = 0; i < 400 && world.disk.powered(); ++i) {
    const uint64_t n = prng.below(40);
    const auto was = promised.find(n);
    const bool there = was != promised.end() && was->second;
    promised.erase(n);
    if (there && prng.below(2) == 0) {
      if (world.erase(row(n, 1)).ok()) promised[n] = false;
    } else {
      const bool durable = prng.below(3) != 0;
      if (world.put(row(n, 1), durable).ok() && durable) promised[n] = true;
    }
  }
  world.power_cycle();
  const Status opened = world.open();
  EXPECT_TRUE(opened.ok()) << "seed " << seed << " steps " << steps << ": " << opened.to_string();
  if (!opened.ok()) return 1;
  EXPECT_EQ(world.store->log_repairs(), 0u) << "a torn tail is no damage; seed " << seed;
  size_t bad = 0;
  const std::map<std::string, MetadataRow> rows = world.rows(&bad);
  EXPECT_EQ(bad, 0u) << "seed " << seed << " steps " << steps;
  size_t broken = 0;
  for (const auto& [n, there] : promised) {
    const MetadataRow want = row(n, 1);
    if (rows.contains(row_key(want.ns, want.key)) != there) ++broken;
  }
  return broken;
}

TEST(MetadataCrashTest, power_cut_after_every_step) {
  for (const uint64_t number : seeds_of_run(300)) {
    const uint64_t steps = number - 1;
    ASSERT_EQ(broken_promises(1000 + steps, steps, true), 0u) << "seed " << 1000 + steps;
  }
}

TEST(MetadataCrashTest, power_cut_anywhere_for_many_seeds) {
  for (const uint64_t number : seeds_of_run(1000)) {
    const uint64_t seed = 4999 + number;
    ASSERT_EQ(broken_promises(seed, Prng(seed).below(1200), true), 0u) << "seed " << seed;
  }
}

TEST(MetadataCrashTest, the_canary_without_syncs_is_caught) {
  size_t broken = 0;
  for (const uint64_t seed : seeds_of_run(30)) broken += broken_promises(seed, 100, false);
  EXPECT_GT(broken, 0u);
}
}  // namespace
}  // namespace terrace::testing
