#include "server/node/learning/prompt_queue.h"

#include <gtest/gtest.h>

#include "base/system/prng.h"
#include "server/node/learning/background_pace.h"

namespace terrace {
namespace {

bool push_prompt(PromptQueue* queue, size_t blocks, uint64_t first_name) {
  const std::span<uint64_t> names = queue->room_for(blocks);
  if (names.empty()) return false;
  EXPECT_EQ(names.size(), blocks);
  for (size_t i = 0; i < blocks; ++i) names[i] = first_name + i;
  AskedPrompt prompt;
  prompt.use.names = names;
  queue->push(prompt);
  return true;
}

TEST(PromptQueue, finds_the_newest_whole_prompt_with_a_name_after_a_time) {
  PromptQueue queue(100);
  const auto push = [&queue](double time_s, uint64_t name, bool whole) {
    const std::span<uint64_t> names = queue.room_for(2);
    names[0] = 1;
    names[1] = name;
    AskedPrompt prompt;
    prompt.use.time_s = time_s;
    prompt.use.names = names;
    prompt.use.whole = whole;
    queue.push(prompt);
  };
  push(10, 7, true);
  push(11, 8, true);
  push(12, 9, false);  // a rank may look its own objects up before it puts them
  EXPECT_EQ(queue.last_request_of(1, 0), 11);
  EXPECT_EQ(queue.last_request_of(7, 9), 10);
  EXPECT_EQ(queue.last_request_of(7, 10), std::nullopt);
  EXPECT_EQ(queue.last_request_of(9, 0), std::nullopt);
}

TEST(PromptQueue, returns_whole_requests_in_order_however_full_it_is) {
  PromptQueue queue(100);
  Prng random(7);
  std::deque<std::pair<uint64_t, size_t>> expected;  // first name and number
  uint64_t next_name = 1;
  size_t refused = 0;
  size_t waiting = 0;
  for (int i = 0; i < 20'000; ++i) {
    const size_t blocks = 1 + random.below(40);
    if (random.below(2) == 0) {
      if (push_prompt(&queue, blocks, next_name)) {
        expected.emplace_back(next_name, blocks);
        waiting += blocks;
        ASSERT_LE(waiting, 100U);
      } else {
        ++refused;
        ASSERT_GT(waiting + 2 * 40, 100U) << "refused " << blocks << " with room for them";
      }
      next_name += blocks;
    } else if (!queue.empty()) {
      const std::span<const uint64_t> names = queue.front().use.names;
      ASSERT_EQ(names.size(), expected.front().second);
      for (size_t n = 0; n < names.size(); ++n) ASSERT_EQ(names[n], expected.front().first + n);
      waiting -= names.size();
      expected.pop_front();
      queue.pop();
    }
    ASSERT_EQ(queue.empty(), expected.empty());
  }
  EXPECT_GT(refused, 1000U);
}

TEST(PromptQueue, refuses_requests_beyond_its_number_and_those_larger_than_itself) {
  PromptQueue queue(2 * PromptQueue::kPromptsMax);
  EXPECT_TRUE(queue.room_for(2 * PromptQueue::kPromptsMax + 1).empty());
  for (size_t i = 0; i < PromptQueue::kPromptsMax; ++i) ASSERT_TRUE(push_prompt(&queue, 1, i));
  EXPECT_FALSE(push_prompt(&queue, 1, 0));
  queue.pop();
  EXPECT_TRUE(push_prompt(&queue, 1, 0));
}

TEST(BackgroundPace, leaves_a_busy_loop_to_requests_and_uses_an_idle_one) {
  EXPECT_EQ(background_pause(microseconds(100), 1.0), microseconds(19'900));
  EXPECT_EQ(background_pause(microseconds(100), 1.5), microseconds(19'900));  // clocks differ
  EXPECT_EQ(background_pause(microseconds(100), 0.0), microseconds(400));
  for (int percent = 0; percent < 100; ++percent) {
    const double busy = percent / 100.0;
    EXPECT_LE(background_share(busy), std::max(0.005, 1 - busy)) << busy;
  }
}

TEST(LookupRate, is_high_while_half_a_million_keys_arrive_each_second) {
  LookupRate rate;
  Nanos now = seconds(5);
  const auto high_milliseconds = [&](size_t keys_per_ms) {
    int high = 0;
    for (int ms = 0; ms < 1000; ++ms, now += milliseconds(1)) {
      rate.add(keys_per_ms, now);
      high += rate.high(now) ? 1 : 0;
    }
    return high;
  };
  EXPECT_EQ(high_milliseconds(499), 0);
  EXPECT_EQ(high_milliseconds(2000), 976);
  EXPECT_EQ(high_milliseconds(500), 1000);
  EXPECT_EQ(high_milliseconds(1), 100);
}
}  // namespace
}  // namespace terrace
