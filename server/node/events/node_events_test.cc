// Goal: a reader learns that the objects of a device have become misses, or hits again.
// Method: a store on two simulated devices, of which one hangs for a while.
#include "server/node/events/node_events.h"

#include <gtest/gtest.h>

#include "tests/sim/store_world.h"

namespace terrace {
namespace {

TEST(NodeEventsTest, a_device_that_fails_or_returns_is_a_gap) {
  using testing::TestObject;
  testing::StoreWorld world(77);
  world.add_device();
  ASSERT_TRUE(world.start().ok());
  for (uint64_t each = 0; each < 20; ++each) {
    ASSERT_TRUE(world.driver->put(TestObject(each), Durability::nvme).ok());
  }
  world.stop();
  ASSERT_TRUE(world.start().ok());
  uint64_t away = 0;
  while (world.places().at(TestObject(away).key) != 1) ++away;

  const NamespaceTable namespaces(nullptr, "", 1);
  const ManualClock clock;
  NodeEvents events(world.store.get(), &namespaces, &clock);
  EventCursor cursor;
  const auto finds_gap = [&] {
    const StatusOr<EventLogs::Part> part = events.read("tenant", cursor, 1, 100);
    cursor = part->next;
    return part->gap;
  };
  EXPECT_FALSE(finds_gap());
  world.others[0]->hang();
  EXPECT_FALSE(world.driver->get(TestObject(away)).ok());
  world.wait(seconds(6));
  EXPECT_TRUE(finds_gap());
  EXPECT_FALSE(finds_gap());
  world.others[0]->let_go();
  world.wait(seconds(1));
  EXPECT_TRUE(world.driver->get(TestObject(away)).ok());
  EXPECT_TRUE(finds_gap());
}
}  // namespace
}  // namespace terrace
