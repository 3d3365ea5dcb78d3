// Goal: a shadow cache leads only with blocks that the real cache had evicted before the request.
#include "storage/policy/guard/shadow_feed.h"

#include <gtest/gtest.h>

#include <array>
#include <numeric>

namespace terrace {
namespace {

/// The real cache has stored four blocks at second 1.
class ShadowFeedTest : public ::testing::Test {
 protected:
  ShadowFeedTest() {
    for (const uint64_t name : names_) feed_.stored(name, 100, 1);
  }
  SampledHits ask(double time_s, size_t found, uint32_t usable = 0) {
    return feed_.requested({.time_s = time_s, .names = names_, .usable = usable}, found);
  }
  void evict_all(double time_s) {
    for (const uint64_t name : names_) feed_.evicted(name, time_s);
  }
  std::array<uint64_t, 4> names_ = {1 << 10, 2 << 10, 3 << 10, 4 << 10};
  ShadowFeed feed_{nullptr};
};

TEST_F(ShadowFeedTest, counts_what_was_evicted_before_the_request_though_it_is_stored_again) {
  evict_all(2);
  for (const uint64_t name : names_) feed_.stored(name, 100, 4);
  EXPECT_EQ(ask(3, 0).lru, 4U);
}

TEST_F(ShadowFeedTest, does_not_count_what_was_stored_and_evicted_after_the_request) {
  evict_all(2);
  const SampledHits hits = ask(0.5, 0);
  EXPECT_EQ(hits.asked, 4U);
  EXPECT_EQ(hits.lru, 0U);
}

TEST_F(ShadowFeedTest, does_not_count_what_the_real_cache_holds_behind_a_gap) {
  feed_.removed(names_[1], 2);
  const SampledHits hits = ask(3, 1);
  EXPECT_EQ(hits.real, 1U);
  EXPECT_EQ(hits.lru, 1U);
}

TEST_F(ShadowFeedTest, does_not_count_what_another_node_had) {
  evict_all(2);
  EXPECT_EQ(ask(3, 0, 3).lru, 1U);
}

TEST_F(ShadowFeedTest, does_not_judge_a_request_that_too_many_changes_have_overtaken) {
  evict_all(2);
  for (uint64_t i = 0; i < ShadowFeed::kWaitingMax; ++i) feed_.removed(i << 20, 3);
  EXPECT_EQ(ask(0.5, 0).asked, 0U);
}

TEST_F(ShadowFeedTest, counts_a_refused_block_and_those_behind_it_as_losses_of_the_real_cache) {
  feed_.removed(names_[1], 2);
  feed_.refused(names_[1], 100, 2);
  const SampledHits hits = feed_.requested({.time_s = 3, .names = names_}, 1, true);
  EXPECT_EQ(hits.real, 1U);
  EXPECT_EQ(hits.lru, 4U);
}

/// A prompt has four runs, each in three shards of 100 bytes.
class MergedShardsTest : public ::testing::Test {
 protected:
  static constexpr uint32_t kRuns = 4, kShards = 3;
  static constexpr uint64_t kShardBytes = 100, kPromptBytes = kShardBytes * kRuns * kShards;
  static std::array<uint64_t, kRuns> names_of(uint64_t prompt, uint64_t shard) {
    std::array<uint64_t, kRuns> names{};
    std::iota(names.begin(), names.end(), (prompt * kShards + shard) * kRuns + 1);
    return names;
  }
  void store(uint64_t prompt) {
    for (uint32_t run = 0; run < kRuns; ++run) {
      for (uint32_t shard = 0; shard < kShards; ++shard) {
        feed_.stored(names_of(prompt, shard).at(run), kShardBytes, ++time_s_);
      }
    }
  }
  /// Returns the hits of the LRU shadow. The real cache has the whole prompt, or none of it.
  uint32_t ask(uint64_t prompt, bool is_stored) {
    static constexpr std::array<uint32_t, kRuns> kPlaces = {0, 1, 2, 3};
    const auto bytes_of = [is_stored](size_t) { return is_stored ? kShardBytes : 0; };
    uint32_t hits = 0;
    ++time_s_;
    for (uint32_t shard = 0; shard < kShards; ++shard) {
      const std::array<uint64_t, kRuns> names = names_of(prompt, shard);
      PromptUse part{.time_s = time_s_, .names = names};
      if (shard > 0) part.places = kPlaces;
      hits += feed_.requested(part, is_stored ? kRuns : 0, true, bytes_of).lru;
    }
    return hits;
  }
  ShadowFeed feed_{nullptr};
  double time_s_ = 0;
};

TEST_F(MergedShardsTest, a_run_takes_the_room_of_all_its_shards) {
  feed_.resize(3 * kPromptBytes);
  for (uint64_t prompt = 0; prompt < 4; ++prompt) {
    store(prompt);
    EXPECT_EQ(ask(prompt, true), kRuns);
    EXPECT_EQ(ask(prompt, true), kRuns);
  }
  EXPECT_EQ(ask(1, true), kRuns);
  EXPECT_EQ(ask(0, false), 0U);
}

TEST_F(MergedShardsTest, a_run_that_is_saved_again_takes_its_room_once) {
  feed_.resize(2 * kPromptBytes);
  for (uint64_t prompt = 0; prompt < 2; ++prompt) {
    store(prompt);
    ask(prompt, true);
  }
  store(1);
  EXPECT_EQ(ask(0, false), kRuns);
}
}  // namespace
}  // namespace terrace
