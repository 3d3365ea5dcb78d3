// Goal: the index finds exactly what was inserted, and takes about a hundred bytes per object.
// Method: random inserts, unlinks, releases and lookups compared with a std::map, for many seeds;
// the memory of a million entries is measured.
#include "storage/index/index.h"

#include <gtest/gtest.h>
#include <sys/resource.h>

#include <map>

#include "base/system/prng.h"
#include "storage/policy/prefix_policy.h"

namespace terrace {
namespace {

ChunkKey random_key(Prng& prng, uint64_t variety) {
  ChunkKey key;  // few different keys, which are not uniform
  key.digest[7] = static_cast<std::byte>(prng.below(variety) & 0xFF);
  key.digest[20] = static_cast<std::byte>(prng.below(variety) & 0xFF);
  return key;
}

TEST(IndexTest, follows_a_map) {
  using Name = std::pair<uint32_t, ChunkKey>;
  for (uint64_t seed = 1; seed <= 50; ++seed) {
    Prng prng(seed);
    Index index;
    index.reserve(static_cast<uint32_t>(seed % 2 * seed));
    std::map<Name, uint32_t> model;
    const uint64_t variety = 2 + prng.below(200);
    for (int step = 0; step < 3000; ++step) {
      const Name name{static_cast<uint32_t>(prng.below(3)), random_key(prng, variety)};
      const auto ns = NamespaceId{name.first};
      const auto it = model.find(name);
      const uint32_t found = index.find(ns, name.second);
      ASSERT_EQ(found, it == model.end() ? kNoEntry : it->second) << "seed " << seed;
      if (it == model.end()) {
        const uint32_t id = index.insert(ns, name.second);
        index[id].generation = static_cast<uint64_t>(step);
        model[name] = id;
      } else if (prng.chance(50)) {
        index.unlink(found);
        ASSERT_EQ(index.find(ns, name.second), kNoEntry) << "seed " << seed;
        index.release(found);
        model.erase(it);
      }
      ASSERT_EQ(index.count(), model.size()) << "seed " << seed;
    }
    for (const auto& [name, id] : model) {
      ASSERT_EQ(index.find(NamespaceId{name.first}, name.second), id) << "seed " << seed;
    }
  }
}

TEST(IndexTest, grows_beyond_its_reserved_memory) {
  constexpr uint32_t kReserved = 50'000;
  Index index;
  index.reserve(kReserved);
  Prng prng(1);
  std::vector<ChunkKey> keys(size_t{2} * kReserved);
  for (ChunkKey& key : keys) {
    prng.fill(key.digest);
    index.insert(NamespaceId{1}, key);
  }
  for (uint32_t id = 0; id < keys.size(); ++id) ASSERT_EQ(index.find(NamespaceId{1}, keys[id]), id);
}

/// After a start, the first new object has a high id, and the first copy in DRAM.
TEST(IndexTest, a_table_by_id_reaches_a_high_id_without_touching_its_pages) {
  constexpr uint32_t kId = 30'000'000;
  const auto page_faults = [] {
    rusage usage{};
    ::getrusage(RUSAGE_THREAD, &usage);
    return usage.ru_minflt;
  };
  const auto before = page_faults();
  ChunkedArray<uint32_t> table;
  table.grow_to(kId + 1);
  EXPECT_LT(page_faults() - before, 10'000) << "of 29,000 pages; sanitizers touch some";
  EXPECT_EQ(table[kId], 0U);
  ChunkedArray<IndexEntry> entries;
  entries.grow_to(40'000);
  EXPECT_EQ(entries[20'000].chain, kNoEntry);
}

TEST(IndexTest, extents_of_all_sizes_come_back) {
  Index index;
  for (uint32_t n = 1; n < 50; ++n) {
    ChunkKey key;
    key.digest[0] = static_cast<std::byte>(n);
    const uint32_t id = index.insert(NamespaceId{1}, key);
    std::vector<Extent> extents;
    for (uint32_t i = 0; i < n; ++i) extents.push_back({100 * n + i, 1 + i});
    index.set_extents(id, extents);
    const std::span<const Extent> got = index.extents(id);
    EXPECT_EQ(std::vector<Extent>(got.begin(), got.end()), extents);
    index.clear_extents(id);
    EXPECT_TRUE(index.extents(id).empty());
  }
}

/// Memory of the index and the policy for an object.
uint64_t cold_object_bytes(PolicyKind kind) {
  Index index;
  PrefixPolicy policy(kind);
  Prng prng(7);
  constexpr uint32_t kObjects = 1'000'000;
  for (uint32_t i = 0; i < kObjects; ++i) {
    ChunkKey key;
    prng.fill(key.digest);
    const uint32_t id = index.insert(NamespaceId{1}, key);
    const Extent extent{i, 2};
    index.set_extents(id, {&extent, 1});
    policy.known(id, {.name = i, .bytes = 8192}, seconds(1));
    policy.entered(Tier::nvme, 0, id);
    policy.entered(Tier::dram, 7, id);
    policy.left(Tier::dram, id);  // the policy keeps its memory for an object that was once in DRAM
  }
  return (index.memory_bytes() + policy.memory_bytes()) / kObjects;
}

TEST(IndexTest, a_cold_object_costs_little_memory) {
  const uint64_t value = cold_object_bytes(PolicyKind::value);
  const uint64_t learned = cold_object_bytes(PolicyKind::learned);
  RecordProperty("value_bytes", static_cast<int>(value));
  RecordProperty("learned_bytes", static_cast<int>(learned));
  EXPECT_LT(value, 200u);
  EXPECT_LT(learned, 230u);
}

TEST(IndexTest, same_tells_a_reused_slot_apart) {
  Index index;
  const uint32_t id = index.insert(NamespaceId{1}, ChunkKey());
  index[id].generation = 5;
  EXPECT_NE(index.same(id, 5), nullptr);
  EXPECT_EQ(index.same(id, 6), nullptr);
  index.unlink(id);
  EXPECT_EQ(index.same(id, 5), nullptr);
  index.release(id);
  EXPECT_EQ(index.same(id, 5), nullptr);
}
}  // namespace
}  // namespace terrace
