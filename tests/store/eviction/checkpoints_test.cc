// Goal: a replaced checkpoint leaves first, and is written to NVMe only if it would be lost.
// Method: a store on the simulated device, with a simulated clock.
#include <gtest/gtest.h>

#include "tests/sim/store_world.h"

namespace terrace {
namespace {
using testing::StoreWorld;
using testing::TestObject;

class CheckpointsTest : public ::testing::Test {
 protected:
  void SetUp() override {
    world_.config.dram_bytes = 32 * kMiB;
    world_.config.policy = kDefaultPolicy;
    world_.config.device_timeout = std::chrono::hours(1);  // the tests advance the clock
    ASSERT_TRUE(world_.start().ok());
  }
  static TestObject object(uint64_t n) { return TestObject(n, {700'000}); }
  /// Each object follows the one before it, as the blocks of windows that overlap do.
  void put(uint64_t n, const char* type = kCheckpointType, bool pin = false) {
    PutSpec spec = world_.driver->spec_of(object(n), Durability::memory);
    spec.retention.type = type;
    spec.retention.pin = pin;
    spec.parent = object(n - 1).key;
    const Status done = world_.driver->put(object(n), spec);
    ASSERT_TRUE(done.ok() || done.code() == StatusCode::kAlreadyExists) << done.to_string();
  }
  void replace(uint64_t n) { world_.store->replaced(world_.driver->ns, {{object(n).key}}); }
  bool has(uint64_t n) { return world_.store->find(world_.driver->ns, object(n).key).has_value(); }
  uint64_t written() { return world_.store->metrics().demotions.get(); }

  StoreWorld world_{5, 128 * kMiB};
};

TEST_F(CheckpointsTest, only_those_that_stay_are_written_after_the_delay) {
  for (uint64_t n = 1; n <= 4; ++n) put(n);
  put(5, "history");
  put(6, kCheckpointType, true);
  put(4, "");  // another prompt branches there
  for (uint64_t n = 2; n <= 6; ++n) replace(n);
  EXPECT_EQ(world_.store->metrics().checkpoints_replaced.get(), 2u);
  world_.store->touch(world_.driver->ns, {{object(3).key}});
  replace(3);
  ASSERT_TRUE(world_.driver->until([this] { return written() > 0; }));
  world_.wait(milliseconds(100));
  EXPECT_EQ(written(), 1u);
  world_.clock.advance(world_.config.checkpoint_write_delay);
  ASSERT_TRUE(world_.driver->until([this] { return written() == 5; }));
  put(7);
  world_.stop();
  ASSERT_TRUE(world_.start().ok());
  for (uint64_t n = 1; n <= 7; ++n) EXPECT_TRUE(has(n)) << n;
}

TEST_F(CheckpointsTest, the_replaced_ones_stay_while_nvme_has_room_and_then_leave_first) {
  for (uint64_t n = 1; n <= 20; ++n) put(n);
  for (uint64_t n = 6; n <= 18; ++n) replace(n);
  const Counter& evictions = world_.store->metrics().evictions[kNvme];
  uint64_t last = 20;
  while (evictions.get() < 13) {
    put(++last);
    world_.wait(milliseconds(200));
    uint64_t gone = 0;
    for (uint64_t old = 6; old <= 18; ++old) gone += has(old) ? 0u : 1u;
    ASSERT_EQ(gone, std::min<uint64_t>(evictions.get(), 13));
  }
  EXPECT_GT(last, 150U);
}
}  // namespace
}  // namespace terrace
