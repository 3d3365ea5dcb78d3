// Goal: a put that finds DRAM full takes another victim or waits, and is refused only when its
// patience ends. Method: a store on the simulated device, which hangs while DRAM fills.
#include <gtest/gtest.h>

#include <deque>

#include "tests/sim/store_world.h"

namespace terrace {
namespace {
using testing::StoreWorld;
using testing::TestObject;
using testing::Waiting;

class WaitingPutsTest : public ::testing::Test {
 protected:
  static constexpr uint64_t kFit = 8;
  struct Writer {
    Waiting opened;
    ChunkWriter writer;
  };
  void SetUp() override {
    world_.config.dram_bytes = kFit * kMiB;
    world_.config.policy = kDefaultPolicy;
    world_.config.watermark_permille = 0;
    world_.config.write_through = false;
    ASSERT_TRUE(world_.start().ok());
  }
  static TestObject object(uint64_t n) { return TestObject(n, {kMiB - 4096}); }
  PutSpec spec_of(uint64_t n, Durability durability = Durability::memory) {
    PutSpec spec = world_.driver->spec_of(object(n), durability);
    spec.patience = seconds(2);
    return spec;
  }
  void put(uint64_t begin, uint64_t end, Durability durability = Durability::memory) {
    for (uint64_t n = begin; n < end; ++n) {
      const Status done = world_.driver->put(object(n), spec_of(n, durability));
      ASSERT_TRUE(done.ok()) << n << ": " << done.to_string();
    }
  }
  Writer& open(uint64_t n) {
    Writer& its = writers_.emplace_back();
    EXPECT_TRUE(world_.store->open_writer(spec_of(n), &its.writer, &its.opened).ok());
    return its;
  }
  std::vector<Pin> lease_all() {
    std::vector<Pin> pins;
    for (uint64_t n = 0; n < kFit; ++n)
      pins.push_back(*world_.store->pin(world_.driver->ns, object(n).key));
    return pins;
  }
  const StoreMetrics& metrics() { return world_.store->metrics(); }

  StoreWorld world_{7, 128 * kMiB};
  std::deque<Writer> writers_;
};

TEST_F(WaitingPutsTest, a_burst_of_several_times_dram_loses_nothing_while_nvme_has_room) {
  put(0, 5 * kFit);
  EXPECT_GT(metrics().puts_delayed.get(), 0U);
  EXPECT_EQ(metrics().evictions_undemoted.get(), 0U);
  for (uint64_t n = 0; n < 5 * kFit; ++n) EXPECT_TRUE(world_.driver->get(object(n)).ok()) << n;
}

TEST_F(WaitingPutsTest, a_put_passes_over_victims_that_nvme_does_not_have_yet) {
  put(0, kFit - 1);
  put(kFit - 1, kFit, Durability::nvme);
  world_.device.hang();
  put(kFit, kFit + 1);
  EXPECT_EQ(metrics().puts_delayed.get(), 0U);
  EXPECT_EQ(world_.store->usage(world_.driver->ns).objects, kFit + 1);
  world_.device.answer_again();
}

TEST_F(WaitingPutsTest, puts_wait_for_leases_in_order_and_may_leave_the_queue) {
  put(0, kFit, Durability::nvme);
  std::vector<Pin> leases = lease_all();
  Writer &cancelled = open(100), &same_key = open(100), &second = open(101), &third = open(102);
  world_.store->cancel_open(&cancelled.writer);
  EXPECT_EQ(world_.driver->wait(&cancelled.opened).code(), StatusCode::kCancelled);
  leases.pop_back();
  EXPECT_TRUE(world_.driver->wait(&second.opened).ok());
  EXPECT_FALSE(third.opened.over());
  leases.clear();
  EXPECT_TRUE(world_.driver->wait(&third.opened).ok());
  EXPECT_TRUE(world_.driver->wait(&same_key.opened).ok());
  EXPECT_EQ(metrics().puts_refused_space.get(), 0U);
}

TEST_F(WaitingPutsTest, a_small_put_passes_one_that_does_not_fit_beside_the_leases) {
  put(0, kFit, Durability::nvme);
  std::vector<Pin> leases = lease_all();
  PutSpec large = world_.driver->spec_of(TestObject(100, {4 * kMiB}), Durability::memory);
  large.patience = seconds(2);
  Writer& first = writers_.emplace_back();
  ASSERT_TRUE(world_.store->open_writer(large, &first.writer, &first.opened).ok());
  Writer& queued = open(101);
  leases.resize(kFit - 2);
  EXPECT_TRUE(world_.driver->wait(&queued.opened).ok());
  EXPECT_TRUE(world_.driver->wait(&open(102).opened).ok());
  EXPECT_FALSE(first.opened.over());
}

TEST_F(WaitingPutsTest, the_end_of_its_patience_refuses_a_put_with_the_cause) {
  put(0, kFit, Durability::nvme);
  const std::vector<Pin> leases = lease_all();
  Writer& its = open(100);
  world_.clock.advance(seconds(2));
  const Status refused = world_.driver->wait(&its.opened);
  EXPECT_EQ(refused.code(), StatusCode::kResourceExhausted);
  EXPECT_NE(refused.message().find("leases"), std::string::npos) << refused.message();
  EXPECT_EQ(metrics().puts_refused_space.get(), 1U);
}

TEST_F(WaitingPutsTest, dram_stays_free_for_a_burst_like_the_last_one) {
  put(0, kFit, Durability::nvme);
  for (uint64_t n = 100; n < 103; ++n) ASSERT_TRUE(world_.driver->wait(&open(n).opened).ok());
  world_.wait(milliseconds(10));
  EXPECT_EQ(world_.store->tier_use(Tier::dram).used, (kFit - 1) * kMiB) << "an eighth at most";
}
}  // namespace
}  // namespace terrace
