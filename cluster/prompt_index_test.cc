#include "cluster/prompt_index.h"

#include <gtest/gtest.h>

#include <map>
#include <utility>

#include "base/system/prng.h"

namespace terrace {
namespace {

using HintPairs = std::vector<std::pair<uint32_t, uint64_t>>;

HintPairs hint_pairs(const PromptIndex& index, const std::vector<uint64_t>& blocks) {
  HintPairs pairs;
  for (const HolderHint& hint : index.hints_for(blocks)) {
    pairs.emplace_back(hint.position, static_cast<uint64_t>(hint.holder));
  }
  return pairs;
}

TEST(PromptIndex, CountsDifferentSuccessorsButNoRepeatedSearch) {
  PromptIndex index(16);
  EXPECT_EQ(index.forked(1, 0), 0u);
  EXPECT_EQ(index.forked(1, 10), 1u);
  EXPECT_EQ(index.forked(1, 10), 1u);
  EXPECT_EQ(index.forked(1, 11), 2u);
  EXPECT_EQ(index.forked(1, 0), 2u);
  EXPECT_EQ(index.forked(2, 0), 0u);
  EXPECT_EQ(index.forks_with(1, 11), 2u);
  EXPECT_EQ(index.forks_with(1, 12), 3u);
  EXPECT_EQ(index.forked(1, 0), 2u);
}

TEST(PromptIndex, KeepsTheTwoNewestHoldersAndRestoresTheirOrder) {
  PromptIndex index(16);
  for (const uint64_t holder : {7u, 8u, 9u, 9u}) index.add_hint(5, NodeId{holder});
  index.add_hint(6, NodeId{7});
  const HintPairs expected = {{1, 9}, {1, 8}, {2, 7}};
  EXPECT_EQ(hint_pairs(index, {4, 5, 6}), expected);
  PromptIndex restored(16);
  index.for_each_hint([&](uint64_t block, NodeId holder) { restored.add_hint(block, holder); });
  EXPECT_EQ(hint_pairs(restored, {4, 5, 6}), expected);
}

TEST(RecentMap, KeepsTheEntriesUsedLastAndAtMostTwiceAsMany) {
  constexpr size_t kEntries = 20;
  RecentMap<uint64_t> map(kEntries);
  std::vector<uint64_t> recent;  // the newest last
  std::map<uint64_t, uint64_t> values;
  Prng random(1);
  for (uint64_t step = 1; step <= 2000; ++step) {
    const uint64_t key = 1 + random.below(100);
    const uint64_t before = map.find(key) == nullptr ? 0 : values[key];
    ASSERT_EQ(std::exchange(map.use(key), step), before);
    values[key] = step;
    std::erase(recent, key);
    recent.push_back(key);
    if (recent.size() > kEntries) recent.erase(recent.begin());
    std::map<uint64_t, uint64_t> visited;
    map.for_each([&](uint64_t each, uint64_t value) {
      EXPECT_TRUE(visited.emplace(each, value).second);
      EXPECT_EQ(value, values[each]);
    });
    ASSERT_LE(visited.size(), 2 * kEntries);
    for (const uint64_t each : recent) ASSERT_TRUE(visited.contains(each));
  }
}
}  // namespace
}  // namespace terrace
