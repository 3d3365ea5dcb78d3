// Goal: the shared tier evicts the least recently used prompt first, and never a file before one
// that follows it. Method: small cases, and seeded trees of conversations.
#include <gtest/gtest.h>

#include <map>

#include "storage/shared/segments/eviction_order.h"
#include "tests/sim/shared_copies.h"

namespace terrace {
namespace {
using testing::sample_index;

std::vector<uint64_t> victims_of(const Manifest& manifest) {
  std::vector<uint64_t> ids;
  for (const RankedSegment& file : eviction_order(manifest)) {
    ids.push_back(static_cast<uint64_t>(file.record->index->name.id));
  }
  return ids;
}

TEST(SegmentOrder, a_new_turn_or_a_use_keeps_its_whole_prefix) {
  Manifest files;
  files[SegmentId{1}].index = sample_index(1, 100, 10, 2);      // the system prompt
  files[SegmentId{2}].index = sample_index(2, 101, 20, 2, 11);  // two conversations
  files[SegmentId{3}].index = sample_index(3, 102, 30, 2, 11);
  files[SegmentId{4}].index = sample_index(4, 103, 40, 2, 21);  // the first one continues
  files[SegmentId{5}].is_removed = true;
  EXPECT_EQ(victims_of(files), (std::vector<uint64_t>{3, 4, 2, 1}));
  files[SegmentId{3}].used_s = 104;
  EXPECT_EQ(victims_of(files), (std::vector<uint64_t>{4, 2, 3, 1}));
}

TEST(SegmentOrder, positions_in_a_circle_do_no_harm) {
  Manifest files;
  files[SegmentId{1}].index = sample_index(1, 100, 10, 2, 21);
  files[SegmentId{2}].index = sample_index(2, 100, 20, 2, 11);
  EXPECT_EQ(victims_of(files).size(), 2u);
}

TEST(SegmentOrder, what_stays_is_always_a_prefix) {
  constexpr uint64_t kFiles = 60, kUnits = 4;
  for (uint64_t seed = 0; seed < 100; ++seed) {
    Prng random(seed);
    Manifest files;
    std::map<uint64_t, uint64_t> parents;
    for (uint64_t id = 1; id <= kFiles; ++id) {
      parents[id] = random.below(id);
      const uint64_t before = parents[id] == 0 ? 0 : kUnits * parents[id] + random.below(kUnits);
      // The publishers' clocks differ, and many times are equal.
      const auto time = static_cast<uint32_t>(100 + random.below(5));
      files[SegmentId{id}].index = sample_index(id, time, kUnits * id, kUnits, before);
    }
    std::set<uint64_t> evicted;
    for (const uint64_t id : victims_of(files)) {
      ASSERT_FALSE(evicted.contains(parents[id])) << seed;
      evicted.insert(id);
    }
    EXPECT_EQ(evicted.size(), kFiles);
  }
}
}  // namespace
}  // namespace terrace
