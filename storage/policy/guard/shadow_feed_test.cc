// Goal: a shadow cache leads only with blocks that the real cache had evicted before the request.
#include "storage/policy/guard/shadow_feed.h"

#include <gtest/gtest.h>

#include <array>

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
}  // namespace
}  // namespace terrace
