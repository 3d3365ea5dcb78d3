// Goal: the catalog finds the newest copy that the records allow, and forgets all with the last
// manifest. Method: small cases, and seeded records beside a plain merge of them.
#include "storage/shared/segments/segment_catalog.h"

#include <gtest/gtest.h>

#include "tests/sim/shared_copies.h"

namespace terrace {
namespace {
using testing::sample_index;

ChunkKey key_of_unit(uint64_t unit) {
  return sample_index(1, 1, unit, 1)->members[0].key;
}

/// 0: the catalog has no copy.
uint64_t file_of_unit(const SegmentCatalog& catalog, uint64_t unit) {
  const std::optional<SegmentCopy> copy = catalog.find({}, key_of_unit(unit));
  return copy ? static_cast<uint64_t>(copy->segment->name.id) : 0;
}

TEST(SegmentCatalogTest, it_finds_the_newest_copy_that_may_be_read) {
  SegmentCatalog catalog(100);
  catalog.add(SegmentId{2}, {sample_index(2, 200, 2, 2)});
  catalog.add(SegmentId{1}, {sample_index(1, 100, 1, 2)});
  EXPECT_EQ(file_of_unit(catalog, 2), 2u);
  EXPECT_FALSE(catalog.find(key_of_unit(9), key_of_unit(2))) << "another namespace";
  catalog.hide(SegmentId{2}, 0);
  EXPECT_EQ(file_of_unit(catalog, 2), 1u);
  EXPECT_EQ(catalog.copies_of({}, key_of_unit(2)).size(), 2u) << "an erase needs both";
  catalog.show(SegmentId{2}, 0);
  catalog.hide_until(SegmentId{2}, unix_seconds() + 100);
  EXPECT_EQ(file_of_unit(catalog, 3), 0u);
  catalog.hide_until(SegmentId{2}, unix_seconds());
  EXPECT_EQ(file_of_unit(catalog, 3), 2u);
  SegmentIndex expired = *sample_index(3, 300, 4, 2);
  expired.members[0].expires_s = static_cast<uint32_t>(unix_seconds());
  catalog.add(SegmentId{3}, {std::make_shared<const SegmentIndex>(expired)});
  EXPECT_EQ(file_of_unit(catalog, 4), 0u);
  EXPECT_EQ(file_of_unit(catalog, 5), 3u);
}

TEST(SegmentCatalogTest, a_full_catalog_forgets_the_oldest_objects_but_counts_their_bytes) {
  SegmentCatalog catalog(8);
  uint64_t bytes = 0;
  for (uint32_t id = 1; id <= 3; ++id) {
    const auto index = sample_index(id, 100 + id, uint64_t{10} * id, 4);
    EXPECT_EQ(catalog.add(SegmentId{id}, {index}), id < 3);
    bytes += index->file_bytes();
  }
  EXPECT_EQ(file_of_unit(catalog, 10), 0u);
  EXPECT_EQ(file_of_unit(catalog, 30), 3u);
  EXPECT_EQ(catalog.objects(), 8u);
  EXPECT_EQ(catalog.bytes(), bytes);
}

TEST(SegmentCatalogTest, it_equals_the_merge_of_its_records) {
  constexpr uint32_t kUnits = 4;
  for (uint64_t seed = 0; seed < 100; ++seed) {
    Prng random(seed);
    SegmentCatalog catalog(1000);
    Manifest merged;
    std::vector<SegmentId> added;
    for (int step = 0; step < 40; ++step) {
      const uint64_t id = 1 + random.below(10);
      SegmentRecord record{.is_removed = random.chance(8)};
      if (!record.is_removed && random.chance(50)) {
        record.index = sample_index(id, 1, kUnits * id, kUnits);
      }
      if (random.chance(40)) record.erased = {static_cast<uint32_t>(random.below(kUnits))};
      catalog.add(added.emplace_back(SegmentId{id}), record);
      merged[SegmentId{id}].merge(record);
    }
    uint64_t objects = 0;
    for (const auto& [id, record] : merged) {
      for (uint32_t member = 0; member < kUnits; ++member) {
        const bool is_there = record.index != nullptr && !record.has_erased(member);
        const uint64_t unit = kUnits * static_cast<uint64_t>(id) + member;
        ASSERT_EQ(file_of_unit(catalog, unit) != 0, is_there) << seed;
        objects += is_there ? 1 : 0;
      }
    }
    EXPECT_EQ(catalog.objects(), objects) << seed;
    EXPECT_EQ(catalog.keys_of({}, 1000).size(), objects) << seed;
    for (const SegmentId id : added) catalog.release(id);
    EXPECT_EQ(catalog.objects() + catalog.bytes(), 0u) << seed;
    EXPECT_FALSE(catalog.has_namespace({}));
  }
}
}  // namespace
}  // namespace terrace
