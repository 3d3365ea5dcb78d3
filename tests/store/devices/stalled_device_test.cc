// Goal: while the device stalls, new prompts stay whole, and the store knows every object that no
// prefix reaches. Method: ranks save one after the other. The oracle reads all objects afterwards.
#include <gtest/gtest.h>

#include "tests/sim/store_world.h"

namespace terrace {
namespace {

class StalledDeviceTest : public ::testing::TestWithParam<PolicyKind> {
 protected:
  static constexpr uint64_t kShards = 4;
  static constexpr uint64_t kUnitsMax = 100;  // of a prompt
  static constexpr uint64_t kStoredBytes = 64 * kKiB;
  struct Found {
    uint64_t prefix_units = 0;
    uint64_t unreachable_bytes = 0;
  };

  void SetUp() override {
    world_.config.policy = GetParam();
    world_.config.dram_bytes = 8 * kMiB;
    world_.config.promote_hits = 0;
    ASSERT_TRUE(world_.start().ok());
    world_.device.hang();
  }
  static testing::TestObject object_of(uint64_t unit, uint64_t shard) {
    return testing::TestObject(unit * kShards + shard, {kStoredBytes - kSectorBytes});
  }
  void save(uint64_t prompt, uint64_t units) {
    const uint64_t first = prompt * kUnitsMax;
    for (uint64_t shard = 0; shard < kShards; ++shard) {
      for (uint64_t unit = first; unit < first + units; ++unit) {
        PutSpec spec = world_.driver->spec_of(object_of(unit, shard), Durability::memory);
        spec.position = {UnitKind::run, unit, unit == first ? 0 : unit - 1};
        (void)world_.driver->put(object_of(unit, shard), spec);  // the oracle sees a refusal
      }
      world_.wait(milliseconds(40));
    }
  }
  void end_stall() {
    EXPECT_GT(world_.store->metrics().evictions_undemoted.get(), 0U);
    world_.device.let_go();
    world_.wait(seconds(1));
  }
  Found read(uint64_t prompt) {
    Found found;
    for (uint64_t depth = 0; depth < kUnitsMax; ++depth) {
      uint64_t shards = 0;
      for (uint64_t shard = 0; shard < kShards; ++shard) {
        shards += world_.driver->get(object_of(prompt * kUnitsMax + depth, shard)).ok() ? 1 : 0;
      }
      if (shards == kShards && found.prefix_units == depth) {
        ++found.prefix_units;
      } else {
        found.unreachable_bytes += shards * kStoredBytes;
      }
    }
    return found;
  }
  testing::StoreWorld world_{86};
};

TEST_P(StalledDeviceTest, the_newest_prompt_is_whole) {
  for (uint64_t prompt = 1; prompt <= 8; ++prompt) save(prompt, 8);
  end_stall();
  EXPECT_EQ(read(8).prefix_units, 8U);
}

TEST_P(StalledDeviceTest, the_store_knows_the_fragments_of_prompts_that_do_not_fit) {
  constexpr uint64_t kPrompts = 4;
  for (uint64_t prompt = 1; prompt <= kPrompts; ++prompt) save(prompt, 40);
  end_stall();
  const uint64_t known_bytes = world_.store->metrics().unreachable_bytes.get();
  uint64_t bytes = 0;
  for (uint64_t prompt = 1; prompt <= kPrompts; ++prompt) bytes += read(prompt).unreachable_bytes;
  EXPECT_EQ(known_bytes, bytes);
  EXPECT_GT(read(kPrompts).prefix_units, 0U);
}

TEST_P(StalledDeviceTest, writes_of_long_objects_leave_room_for_new_ones) {
  constexpr uint64_t kObjects = 24;  // three times the DRAM
  const auto long_object = [](uint64_t number) {
    return testing::TestObject(number, {kMiB - kSectorBytes});
  };
  for (uint64_t number = 1; number <= kObjects; ++number) {
    const PutSpec spec = world_.driver->spec_of(long_object(number), Durability::memory);
    EXPECT_TRUE(world_.driver->put(long_object(number), spec).ok()) << number;
    world_.wait(milliseconds(100));
  }
  end_stall();
  for (uint64_t number = kObjects - 3; number <= kObjects; ++number) {
    EXPECT_TRUE(world_.driver->get(long_object(number)).ok()) << number;
  }
}

INSTANTIATE_TEST_SUITE_P(Policies, StalledDeviceTest,
                         ::testing::Values(PolicyKind::learned, PolicyKind::lru));
}  // namespace
}  // namespace terrace
