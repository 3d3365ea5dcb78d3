// Goal: a prefix that many share can be read whichever device dies, and its second copy ends with
// it. Method: a store on two simulated devices, with a prefix of two objects and its conversations.
#include <gtest/gtest.h>

#include "tests/sim/store_world.h"

namespace terrace {
namespace {
using testing::TestObject;

class SpareCopiesTest : public ::testing::TestWithParam<uint16_t> {
 protected:
  static constexpr uint64_t kPrefix = 2;
  static constexpr uint64_t kObjects = kPrefix + 8;
  void SetUp() override {
    world_.add_device();
    world_.config.promote_hits = 0;
    ASSERT_TRUE(world_.start().ok());
    for (uint64_t n = 1; n <= kObjects; ++n) {
      EXPECT_EQ(spare_bytes(), 0U) << "too few share it";
      PutSpec spec = world_.driver->spec_of(TestObject(n), Durability::nvme);
      spec.position = {UnitKind::run, n, std::min(n - 1, kPrefix)};
      ASSERT_TRUE(world_.driver->put(TestObject(n), spec).ok());
    }
    ASSERT_TRUE(world_.driver->until([this] { return spare_bytes() > 0; }));
    world_.stop();
  }
  uint64_t spare_bytes() { return world_.store->metrics().spare_bytes.get(); }
  bool has_prefix() {
    return world_.driver->get(TestObject(1)).ok() && world_.driver->get(TestObject(2)).ok();
  }
  testing::StoreWorld world_{78};
};

TEST_P(SpareCopiesTest, the_prefix_survives_a_missing_device) {
  world_.absent = {GetParam()};
  ASSERT_TRUE(world_.start().ok());
  EXPECT_GT(world_.store->metrics().device_missing_objects.get(), 0U);
  EXPECT_TRUE(has_prefix());
  ASSERT_TRUE(world_.driver->erase(TestObject(1)).ok());
  world_.stop();
  world_.absent.clear();
  ASSERT_TRUE(world_.start().ok());
  EXPECT_EQ(world_.driver->get(TestObject(1)).code(), StatusCode::kNotFound);
  EXPECT_TRUE(world_.driver->get(TestObject(2)).ok());
}

TEST_P(SpareCopiesTest, the_prefix_survives_a_device_that_dies_in_use) {
  ASSERT_TRUE(world_.start().ok());
  const uint32_t all = world_.store->readable_devices();
  world_.device_at(GetParam()).fail(0, error(StatusCode::kUnavailable, "gone"), true);
  for (uint64_t n = 0; n < 20 * kObjects; ++n)
    (void)world_.driver->get(TestObject(1 + n % kObjects));
  ASSERT_NE(world_.store->readable_devices(), all);
  world_.wait(seconds(2));
  EXPECT_TRUE(has_prefix());
}

TEST_P(SpareCopiesTest, a_damaged_copy_costs_no_read) {
  ASSERT_TRUE(world_.start().ok());
  const TestObject object(1);
  const auto damage = [&](const MetadataRow& row) {
    if (row.key == object.key)
      world_.device_at(row.extents[0].device).flip_bit(row.extents[0].offset(), 0);
  };
  ASSERT_TRUE(world_.metadata->recover(damage, [](std::string_view, const Status&) {}).ok());
  EXPECT_TRUE(world_.driver->get(object).ok());
  EXPECT_EQ(world_.store->metrics().quarantined_objects.get(), 1U);
  EXPECT_TRUE(has_prefix());
}

TEST_P(SpareCopiesTest, an_erase_frees_both_copies) {
  ASSERT_TRUE(world_.start().ok());
  EXPECT_GT(spare_bytes(), 0U);
  for (uint64_t n = 1; n <= kObjects; ++n) ASSERT_TRUE(world_.driver->erase(TestObject(n)).ok());
  EXPECT_EQ(spare_bytes(), 0U);
  EXPECT_EQ(world_.store->tier_use(Tier::nvme).used, 0U);
}

INSTANTIATE_TEST_SUITE_P(Devices, SpareCopiesTest, ::testing::Values(0, 1));

/// The conversations stay in DRAM, and none begins after the copy has become possible.
class LateSpareCopiesTest : public ::testing::TestWithParam<uint16_t> {
 protected:
  static constexpr uint64_t kFirstPrefix = 100;
  static constexpr uint64_t kSecondPrefix = 200;
  static constexpr uint64_t kBranches = 8;
  void SetUp() override {
    world_.add_device();
    world_.config.write_through = false;
    ASSERT_TRUE(world_.start().ok());
  }
  void put(uint64_t n, uint64_t parent, Durability durability) {
    PutSpec spec = world_.driver->spec_of(TestObject(n), durability);
    spec.position = {UnitKind::run, n, parent};
    ASSERT_TRUE(world_.driver->put(TestObject(n), spec).ok());
  }
  void share(uint64_t prefix) {
    for (uint64_t n = 1; n <= kBranches; ++n) put(prefix + n, prefix, Durability::memory);
  }
  void wait_and_lose_device() {
    world_.wait(seconds(5));
    world_.stop();
    world_.absent = {GetParam()};
    ASSERT_TRUE(world_.start().ok());
  }
  testing::StoreWorld world_{79};
};

TEST_P(LateSpareCopiesTest, a_prefix_reaches_nvme_after_its_conversations_began) {
  put(kFirstPrefix, 0, Durability::memory);
  share(kFirstPrefix);
  world_.wait(seconds(30));
  ASSERT_EQ(world_.store->tier_use(Tier::nvme).used, 0U);
  const Status again = world_.driver->put(TestObject(kFirstPrefix), Durability::nvme);
  ASSERT_EQ(again.code(), StatusCode::kAlreadyExists);
  wait_and_lose_device();
  EXPECT_TRUE(world_.driver->get(TestObject(kFirstPrefix)).ok());
}

TEST_P(LateSpareCopiesTest, a_failed_copy_does_not_cost_another_prefix_its_copy) {
  put(kFirstPrefix, 0, Durability::nvme);
  put(kSecondPrefix, 0, Durability::nvme);
  const Status refusal = error(StatusCode::kUnavailable, "busy");
  world_.device_at(0).fail(0, refusal);
  world_.device_at(1).fail(0, refusal);
  share(kFirstPrefix);
  world_.wait(milliseconds(100));
  ASSERT_EQ(world_.store->metrics().spare_bytes.get(), 0U);
  share(kSecondPrefix);
  wait_and_lose_device();
  EXPECT_TRUE(world_.driver->get(TestObject(kFirstPrefix)).ok());
  EXPECT_TRUE(world_.driver->get(TestObject(kSecondPrefix)).ok());
}

INSTANTIATE_TEST_SUITE_P(Devices, LateSpareCopiesTest, ::testing::Values(0, 1));
}  // namespace
}  // namespace terrace
