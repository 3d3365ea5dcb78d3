#include "client/routing/chunk_infos.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <bit>

namespace terrace {
namespace {

TierMask tiers_of_block(TierMask first_shard, TierMask second_shard) {
  std::vector<SearchPart> parts(2);
  for (SearchPart& part : parts) part.keys.resize(1);
  parts[1].further_shard = true;
  const KeyInfo first{.code = StatusCode::kOk, .tiers = first_shard};
  const KeyInfo second{.code = StatusCode::kOk, .tiers = second_shard};
  return merge_shards(parts, {first, second}).at(0).tiers;
}

TEST(ChunkInfosTest, a_block_is_as_fast_as_its_slowest_shard) {
  constexpr TierMask kEnd = 1 << kTierCount;
  for (TierMask a = 1; a < kEnd; ++a) {
    for (TierMask b = 1; b < kEnd; ++b) {
      const TierMask tiers = tiers_of_block(a, b);
      EXPECT_EQ(std::countr_zero(tiers), std::max(std::countr_zero(a), std::countr_zero(b)))
          << int{a} << " and " << int{b};
      EXPECT_EQ(tiers & a & b, a & b);
    }
  }
}
}  // namespace
}  // namespace terrace
