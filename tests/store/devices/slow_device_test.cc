// Goal: the store avoids a slow device, but refuses no put for which only that device has room.
// Method: pinned objects fill the fast device, and the other device stalls during each write.
#include <gtest/gtest.h>

#include "storage/maintenance/store_admin.h"
#include "tests/sim/store_world.h"

namespace terrace {
namespace {

/// The parameter is the number of objects that the slow device has got before.
class SlowDeviceTest : public ::testing::TestWithParam<uint64_t> {
 protected:
  static constexpr uint16_t kFast = 0;
  static constexpr uint16_t kSlow = 1;
  static constexpr uint64_t kDeviceBytes = 4 * kMiB;
  static constexpr uint64_t kObjectBytes = 90'000;
  static constexpr uint64_t kObjectsToMeasure = 20;
  static constexpr uint64_t kObjectsMax = 100;  // more than a device holds

  void SetUp() override {
    world_.add_device(kDeviceBytes);
    ASSERT_TRUE(world_.start().ok());
  }
  StoreAdmin& admin() { return world_.store->admin(); }
  testing::TestObject next_object() { return testing::TestObject(objects_++, {kObjectBytes}); }

  /// Returns how many objects the device took.
  uint64_t pin_on_fast_device(uint64_t count) {
    EXPECT_TRUE(admin().drain_device(kSlow).ok());
    uint64_t pinned = 0;
    for (; pinned < count; ++pinned) {
      const testing::TestObject object = next_object();
      PutSpec spec = world_.driver->spec_of(object, Durability::nvme);
      spec.retention.pin = true;
      spec.pinned_bytes_max = kGiB;
      if (!world_.driver->put(object, spec).ok()) break;
    }
    EXPECT_TRUE(admin().undrain_device(kSlow).ok());
    return pinned;
  }
  void slow_down_other_device() {
    ASSERT_TRUE(admin().drain_device(kFast).ok());
    for (uint64_t n = 0; n < GetParam(); ++n) {
      world_.device_at(kSlow).hang();
      ASSERT_TRUE(world_.driver->put(next_object(), Durability::memory).ok());
      world_.wait(milliseconds(200));
      world_.device_at(kSlow).let_go();
      world_.wait(milliseconds(100));
    }
    ASSERT_TRUE(admin().undrain_device(kFast).ok());
    ASSERT_EQ(admin().devices()[kSlow].health, DeviceHealth::slow);
  }
  /// Returns the device that got the object.
  uint16_t put_durably() {
    const testing::TestObject object = next_object();
    const Status put = world_.driver->put(object, Durability::nvme);
    EXPECT_TRUE(put.ok()) << put.to_string();
    return world_.places()[object.key];
  }

  testing::StoreWorld world_{87, kDeviceBytes};
  uint64_t objects_ = 0;
};

TEST_P(SlowDeviceTest, it_gets_nothing_while_another_device_can_make_room) {
  ASSERT_EQ(pin_on_fast_device(kObjectsToMeasure), kObjectsToMeasure);
  ASSERT_NO_FATAL_FAILURE(slow_down_other_device());
  for (uint64_t n = 0; n < kObjectsMax / 2; ++n) ASSERT_EQ(put_durably(), kFast) << n;
  EXPECT_EQ(admin().devices()[kSlow].health, DeviceHealth::slow);
}

TEST_P(SlowDeviceTest, it_gets_the_objects_that_fit_nowhere_else) {
  ASSERT_LT(pin_on_fast_device(kObjectsMax), kObjectsMax);
  ASSERT_NO_FATAL_FAILURE(slow_down_other_device());
  for (uint64_t n = 0; n < kObjectsMax; ++n) ASSERT_EQ(put_durably(), kSlow) << n;
}

INSTANTIATE_TEST_SUITE_P(HalfFullAndFull, SlowDeviceTest, ::testing::Values(20, 55));
}  // namespace
}  // namespace terrace
