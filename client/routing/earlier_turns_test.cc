#include "client/routing/earlier_turns.h"

#include <gtest/gtest.h>

#include "cluster/candidates.h"

namespace terrace {
namespace {

/// Its chunks from `branch` on differ from those of all prompts with another `branch`.
EarlierTurns::Prompt turn_of(size_t chunks, size_t branch = SIZE_MAX) {
  return {chunks, 4, [branch](size_t chunk) {
            return key_of_seed(1 + chunk + (chunk < branch ? 0 : (branch + 1) << 32));
          }};
}

size_t known_chunks(const EarlierTurns& turns, const EarlierTurns::Prompt& prompt) {
  return turns.find(prompt).value_or(EarlierTurns::Turn()).stored_chunks;
}

TEST(EarlierTurnsTest, finds_the_longest_whole_prompt_at_the_beginning) {
  EarlierTurns turns;
  for (const size_t chunks : {3u, 6u, 13u}) turns.add(turn_of(chunks), {NodeId{chunks}, 1, chunks});
  EXPECT_EQ(known_chunks(turns, turn_of(40)), 13u);
  EXPECT_EQ(known_chunks(turns, turn_of(13)), 13u);
  EXPECT_EQ(known_chunks(turns, turn_of(12)), 6u);
  EXPECT_EQ(known_chunks(turns, turn_of(5)), 3u);
  EXPECT_EQ(known_chunks(turns, turn_of(2)), 0u);
}

TEST(EarlierTurnsTest, a_common_run_does_not_make_a_next_turn) {
  EarlierTurns turns;
  turns.add(turn_of(10), {NodeId{1}, 1, 10});
  EXPECT_EQ(known_chunks(turns, turn_of(40, 9)), 0u);
  EXPECT_EQ(known_chunks(turns, turn_of(40, 10)), 10u);
}

TEST(EarlierTurnsTest, keeps_all_prompts_that_end_in_one_run) {
  for (const size_t shared : {1u, 8u}) {
    EarlierTurns turns;
    const auto prompt_of = [shared](uint64_t chat, size_t own_chunks) {
      return EarlierTurns::Prompt{
          shared + own_chunks, 4,
          [=](size_t chunk) { return key_of_seed(1 + chunk + (chunk < shared ? 0 : chat << 32)); }};
    };
    for (uint64_t chat = 1; chat < 9; ++chat) {
      turns.add(prompt_of(chat, 1 + chat % 2), {NodeId{chat}, 1, chat});
    }
    for (uint64_t chat = 1; chat < 9; ++chat) {
      EXPECT_EQ(known_chunks(turns, prompt_of(chat, 20)), chat);
    }
    EXPECT_FALSE(turns.find(prompt_of(9, 20)));
  }
}

TEST(EarlierTurnsTest, finds_the_next_shorter_prompt_after_it_has_forgotten_one) {
  EarlierTurns turns;
  for (const size_t chunks : {5u, 6u}) turns.add(turn_of(chunks), {NodeId{1}, 1, chunks});
  turns.forget(turn_of(40), *turns.find(turn_of(40)));
  EXPECT_EQ(known_chunks(turns, turn_of(40)), 5u);
}
}  // namespace
}  // namespace terrace
