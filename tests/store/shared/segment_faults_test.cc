// Goal: a node that dies during a publish, an erase, a compaction or a purge loses no acknowledged
// object, causes no wrong byte, and brings no erased object back. Neither does a full medium.
// Method: from a seeded call on, all calls of the node's file system fail. A fresh node then reads
// everything, with the manifests and after their loss. The canary loses the markers too.
// TERRACE_SEED runs one seed alone.
#include <gtest/gtest.h>

#include <cstdlib>
#include <filesystem>
#include <map>

#include "tests/long_run.h"
#include "tests/sim/shared_prompts.h"

namespace terrace {
namespace {
using testing::TestNode;
using testing::TestPrompt;

class SegmentFaultsTest : public testing::SharedPromptsTest {
 protected:
  /// Returns the first violation; empty: none.
  std::string run(uint64_t seed, bool loses_markers) {
    Prng random(seed);
    expected_.clear();
    prompts_.clear();
    for (const auto& each : std::filesystem::directory_iterator(path_)) remove_all(each.path());
    config_.shared_sweep_period = seconds(100);
    config_.shared_generate_lease = milliseconds(100);
    TestNode& victim = member();
    victim.faults->fail(random.below(kCallsOfHistory), seed % 4 == 0 ? ENOSPC : EIO, true);
    work(victim);
    compactions_ += victim.metrics().compactions.get();
    close(victim);
    std::string violation = check();
    std::filesystem::remove_all(path_ + "/manifests");
    if (loses_markers) std::filesystem::remove_all(path_ + "/erased");
    std::filesystem::remove_all(path_ + "/leases");
    config_.shared_sweep_period = milliseconds(10);
    return violation.empty() ? check() : violation;
  }
  uint64_t compactions_ = 0;
  std::map<std::string, int> ends_;  // the work that the fault has interrupted

 private:
  static constexpr uint64_t kCallsOfHistory = 520;
  static constexpr uint64_t kPrompts = 16;

  void work(TestNode& node) {
    for (uint64_t n = 0; n < kPrompts; ++n) {
      const TestPrompt& prompt =
          prompts_.emplace_back(TestPrompt{n + 1, 2, 5000, n % 4 == 1 ? "purged" : "other"});
      if (!save(node, prompt, Durability::shared).ok()) return void(++ends_["publish"]);
      for (size_t i = 0; i < prompt.size(); ++i) expected_[{n, i}] = true;
      if (n % 2 == 1) continue;
      expected_.erase({n, 1});
      if (!node.driver->erase(prompt.object(1)).ok()) return void(++ends_["erase"]);
      expected_[{n, 1}] = false;
    }
    const Purge purge{.tenant = "t", .number = 1, .session = "purged"};
    node.store->purger().learn(PurgeLog(purge));
    const auto is_done = [&] { return stage_of(node, purge) == PurgeStage::done; };
    const auto has_failed = [&] {
      return !node.store->purger().failure().ok() || node.metrics().listing_failures.get() > 0;
    };
    EXPECT_TRUE(soon([&] { return is_done() || has_failed(); }));
    ++ends_[is_done() ? "none" : "purge"];
    for (uint64_t n = 1; n < kPrompts; n += 4) {
      for (size_t i = 0; i < prompts_[n].size(); ++i) {
        expected_.erase({n, i});
        if (is_done()) expected_[{n, i}] = false;
      }
    }
  }

  /// On a node that has heard of no purge.
  std::string check() {
    TestNode& fresh = member();
    const bool sweeps = config_.shared_sweep_period < seconds(1);
    EXPECT_TRUE(soon(
        [&] { return (sweeps ? fresh.metrics().sweeps : fresh.metrics().listings).get() > 0; }));
    std::string violation;
    for (uint64_t n = 0; n < prompts_.size(); ++n) {
      for (size_t i = 0; i < prompts_[n].size(); ++i) {
        const Status read = fresh.driver->get(prompts_[n].object(i));
        const auto known = expected_.find({n, i});
        const bool is_known = known != expected_.end();
        if (!read.ok() && read.code() != StatusCode::kNotFound) violation = read.to_string();
        if (is_known && !known->second && read.ok()) violation = "an erased object is back";
        if (is_known && known->second && !read.ok()) violation = "an acknowledged object is lost";
      }
    }
    close(fresh);
    return violation;
  }

  std::vector<TestPrompt> prompts_;
  std::map<std::pair<uint64_t, size_t>, bool> expected_;  // whether an object exists, if certain
};

TEST_F(SegmentFaultsTest, the_invariants_hold) {
  const char* const one = std::getenv("TERRACE_SEED");
  const uint64_t first = one == nullptr ? 0 : std::strtoull(one, nullptr, 10);
  const uint64_t seeds = one != nullptr ? 1 : testing::is_long_run() ? 1000 : 30;
  for (uint64_t seed = first; seed < first + seeds; ++seed) {
    EXPECT_EQ(run(seed, false), "") << "to repeat it, set TERRACE_SEED=" << seed;
  }
  for (const auto& [work, count] : ends_) RecordProperty(work, count);
  if (one != nullptr) return;
  EXPECT_GT(ends_["publish"], 0);
  EXPECT_GT(ends_["erase"], 0);
  EXPECT_GT(compactions_, 0u);
}

TEST_F(SegmentFaultsTest, the_canary_fails) {
  uint64_t seed = 0;
  while (seed < 20 && run(seed, true) != "an erased object is back") ++seed;
  EXPECT_LT(seed, 20u);
}
}  // namespace
}  // namespace terrace
