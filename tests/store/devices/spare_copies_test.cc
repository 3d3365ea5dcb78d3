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
}  // namespace
}  // namespace terrace
