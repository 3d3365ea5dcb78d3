#include "client/plan/ring_shares.h"

#include <gtest/gtest.h>

#include <vector>

namespace terrace {
namespace {
constexpr uint64_t kSharedRingBytes = 64 << 20, kSharedChunkBytes = 64 << 10;

/// Takes all that the node gets, and returns its bytes.
uint64_t take_share(RingShares* shares, uint32_t node, Nanos now,
                    std::vector<RingShares::Grant>* grants) {
  uint64_t bytes = 0;
  while (const auto grant = shares->offer(node, 4 << 20, kSharedChunkBytes, false, now)) {
    shares->take(grants->emplace_back(*grant), now);
    bytes += grant->bytes;
  }
  return bytes;
}

TEST(RingSharesTest, the_share_of_a_slow_node_shrinks_and_returns) {
  RingShares shares(kSharedRingBytes);
  std::vector<RingShares::Grant> slow, quick;
  const auto answer_after = [&](Nanos took) {
    for (const auto& grant : std::exchange(slow, {})) shares.give_back(grant, true, took, took);
  };
  EXPECT_EQ(take_share(&shares, 0, Nanos(0), &slow), kSharedRingBytes / 2);
  EXPECT_EQ(take_share(&shares, 1, Nanos(0), &quick), kSharedRingBytes / 2);
  answer_after(seconds(1));
  EXPECT_EQ(take_share(&shares, 0, seconds(1), &slow), kSharedRingBytes / 64);
  uint64_t bytes = 0;
  for (int round = 0; round < 4; ++round) {
    answer_after(milliseconds(1));
    bytes = take_share(&shares, 0, seconds(1), &slow);
  }
  EXPECT_EQ(bytes, kSharedRingBytes / 2);
}

TEST(RingSharesTest, a_new_load_passes_those_that_wait_for_a_slow_tier) {
  RingShares shares(kSharedRingBytes);
  std::vector<RingShares::Grant> stuck;
  take_share(&shares, 0, Nanos(0), &stuck);
  EXPECT_FALSE(shares.offer(0, 1, kSharedChunkBytes, true, milliseconds(10)));
  EXPECT_FALSE(shares.offer(0, 1, kSharedChunkBytes, false, seconds(1)));
  EXPECT_TRUE(shares.offer(0, 1, kSharedChunkBytes, true, seconds(1)));
}
}  // namespace
}  // namespace terrace
