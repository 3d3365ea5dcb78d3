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
  EXPECT_EQ(known_chunks(turns, turn_of(5)), 0u);
}

TEST(EarlierTurnsTest, a_common_run_does_not_make_a_next_turn) {
  EarlierTurns turns;
  turns.add(turn_of(10), {NodeId{1}, 1, 10});
  EXPECT_EQ(known_chunks(turns, turn_of(40, 9)), 0u);
  EXPECT_EQ(known_chunks(turns, turn_of(40, 10)), 10u);
}
}  // namespace
}  // namespace terrace
