// Goal: a store erases what a purge selects and nothing else, also if a put, a crash or another
// node's publish comes in between. Method: simulated devices, and a real shared directory.
#include "storage/maintenance/purger.h"

#include <gtest/gtest.h>

#include "tests/sim/shared_nodes.h"
#include "tests/sim/store_world.h"

namespace terrace {
namespace {
using testing::StoreDriver;
using testing::TestObject;

void own_first_namespace(ChunkStore* store) {
  store->purger().guard().hears_all_purges();
  store->purger().guard().set_owner(NamespaceId{1}, {"t", "model"});
}

PutSpec spec_in_session(const StoreDriver& driver, const TestObject& object,
                        Durability durability) {
  PutSpec spec = driver.spec_of(object, durability);
  spec.retention.session = object.number % 2 == 0 ? "even" : "odd";
  spec.retention.pin = object.number % 3 == 0 && durability != Durability::shared;
  spec.pinned_bytes_max = kGiB;
  return spec;
}

PurgeProgress purge_fully(ChunkStore* store, StoreDriver* driver, const Purge& purge) {
  store->purger().learn(PurgeLog(purge));
  const auto progress = [&] { return store->purger().progress(purge).value_or(PurgeProgress()); };
  EXPECT_TRUE(driver->until([&] { return progress().stage == PurgeStage::done; }));
  return progress();
}

TEST(PurgerTest, a_crash_brings_nothing_back_and_takes_nothing_later_away) {
  testing::StoreWorld world(1);
  ASSERT_TRUE(world.start().ok());
  own_first_namespace(world.store.get());
  const auto put = [&](uint64_t n) {
    return world.driver->put(TestObject(n),
                             spec_in_session(*world.driver, TestObject(n), Durability::nvme));
  };
  for (uint64_t n = 0; n < 40; ++n) ASSERT_TRUE(put(n).ok());
  world.store->purger().learn(PurgeLog({"t", 1, "model", "even"}));
  const std::string saved = world.store->purger().guard().rules.encode();
  for (const bool erases_first : {false, true}) {
    if (erases_first) {
      ASSERT_TRUE(put(40).ok());
    }
    world.crash();
    ASSERT_TRUE(world.start().ok());
    own_first_namespace(world.store.get());
    ASSERT_TRUE(world.store->purger().restore(saved).ok());
    world.store->purger().erase_now();
    for (uint64_t n = 0; n < 40; ++n)
      EXPECT_EQ(world.driver->get(TestObject(n)).ok(), n % 2 == 1) << n;
  }
  EXPECT_TRUE(world.driver->get(TestObject(40)).ok());
}

TEST(PurgerTest, a_put_that_began_before_the_purge_and_an_old_copy_are_refused) {
  testing::StoreWorld world(2);
  ASSERT_TRUE(world.start().ok());
  own_first_namespace(world.store.get());
  StoreDriver& driver = *world.driver;
  const TestObject object(2);
  PutSpec spec = spec_in_session(driver, object, Durability::memory);
  {
    ChunkWriter writer;
    testing::Waiting opened, committed;
    ASSERT_TRUE(world.store->open_writer(spec, &writer, &opened).ok());
    ASSERT_TRUE(driver.wait(&opened).ok());
    ASSERT_TRUE(driver.fill(&writer, object).ok());
    (void)purge_fully(world.store.get(), &driver, {"t", 7});
    EXPECT_EQ(world.store->commit(&writer, &committed).code(), StatusCode::kAborted);
  }
  spec.purge_stamp = 6;
  EXPECT_EQ(driver.put(object, spec).code(), StatusCode::kAborted);
  spec.purge_stamp = 7;
  EXPECT_TRUE(driver.put(object, spec).ok());
}

TEST(PurgerTest, an_overwrite_spares_the_objects_that_stay_and_those_that_come) {
  testing::StoreWorld world(3, 16 * kMiB);
  ASSERT_TRUE(world.start().ok());
  own_first_namespace(world.store.get());
  const auto put = [&](uint64_t n) {
    return world.driver->put(TestObject(n),
                             spec_in_session(*world.driver, TestObject(n), Durability::nvme));
  };
  for (uint64_t n = 0; n < 60; ++n) ASSERT_TRUE(put(n).ok());
  const Purge purge{.tenant = "t", .number = 1, .session = "even", .overwrite = true};
  world.store->purger().learn(PurgeLog(purge));
  for (uint64_t n = 60; n < 100; ++n) ASSERT_TRUE(put(n).ok());
  const PurgeProgress done = purge_fully(world.store.get(), world.driver.get(), purge);
  EXPECT_EQ(done.objects, 30u);
  EXPECT_GT(done.overwritten_bytes, 4 * kMiB);
  world.crash();
  ASSERT_TRUE(world.start().ok());
  for (uint64_t n = 0; n < 100; ++n) {
    EXPECT_EQ(world.driver->get(TestObject(n)).ok(), n >= 60 || n % 2 == 1) << n;
  }
}

using SharedPurgeTest = testing::SharedNodesTest;

TEST_F(SharedPurgeTest, a_file_that_cannot_be_removed_delays_the_purge_until_it_can) {
  testing::TestNode& member = node();
  own_first_namespace(member.store.get());
  for (uint64_t n = 0; n < 10; ++n) {
    ASSERT_TRUE(member.driver->put(TestObject(n), Durability::shared).ok());
  }
  const std::string unreadable = file();
  const std::string aside = path_ + "/aside";
  std::filesystem::rename(unreadable, aside);
  std::filesystem::create_directory(unreadable);  // which cannot be unlinked
  const Purge purge{"t", 1};
  Purger& purger = member.store->purger();
  purger.learn(PurgeLog(purge));
  ASSERT_TRUE(member.driver->until([&] { return !purger.failure().ok(); }));
  EXPECT_NE(purger.failure().message().find(unreadable), std::string::npos);
  EXPECT_EQ(purger.progress(purge).value_or(PurgeProgress()).stage, PurgeStage::shared_tier);
  std::filesystem::remove(unreadable);
  std::filesystem::rename(aside, unreadable);
  EXPECT_EQ(purge_fully(member.store.get(), member.driver.get(), purge).shared_objects, 10u);
  EXPECT_EQ(files_in("segments"), 0u);
}

TEST_F(SharedPurgeTest, a_node_that_has_missed_the_purge_publishes_in_vain) {
  testing::TestNode& member = node();
  testing::TestNode& away = node();
  own_first_namespace(member.store.get());
  own_first_namespace(away.store.get());
  const auto publish = [](testing::TestNode& by, uint64_t n) {
    return by.driver->put(TestObject(n),
                          spec_in_session(*by.driver, TestObject(n), Durability::shared));
  };
  for (uint64_t n = 0; n < 10; ++n) ASSERT_TRUE(publish(away, n).ok());
  const Purge purge{.tenant = "t", .number = 1, .session = "even", .overwrite = true};
  EXPECT_EQ(purge_fully(member.store.get(), member.driver.get(), purge).shared_objects, 5u);
  EXPECT_EQ(files_in("segments"), 5u);
  EXPECT_EQ(files_in("trash"), 0u);
  for (uint64_t n = 10; n < 12; ++n) ASSERT_TRUE(publish(away, n).ok());
  ASSERT_TRUE(knows(member, TestObject(11)));
  for (uint64_t n = 0; n < 12; ++n)
    EXPECT_EQ(member.driver->get(TestObject(n)).ok(), n % 2 == 1) << n;
  ASSERT_TRUE(publish(member, 12).ok());
  ASSERT_TRUE(knows(away, TestObject(12)));
  (void)purge_fully(away.store.get(), away.driver.get(), purge);
  EXPECT_TRUE(away.driver->get(TestObject(12)).ok());
}
}  // namespace
}  // namespace terrace
