#include "cluster/links/link_health.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {

TEST(LinkHealthTest, loads_that_are_late_together_cause_only_doubt) {
  LinkRecord link;
  for (int rank = 0; rank < 8; ++rank) link.late(seconds(1), seconds(100) + milliseconds(rank));
  EXPECT_EQ(link.health(seconds(101)), LinkHealth::doubtful);
  EXPECT_EQ(link.health(seconds(161)), LinkHealth::good);
}

TEST(LinkHealthTest, a_slow_node_is_tried_again_after_pauses_that_grow) {
  LinkRecord link;
  Nanos now = seconds(100);
  link.late(seconds(1), now);
  now += seconds(1);
  for (const int pause_s : {5, 10, 20, 40, 60, 60}) {
    link.late(seconds(1), now += seconds(1));
    EXPECT_EQ(link.health(now + seconds(pause_s - 1)), LinkHealth::avoided);
    EXPECT_EQ(link.health(now += seconds(pause_s)), LinkHealth::slow);
  }
  EXPECT_EQ(link.health(now + seconds(300)), LinkHealth::good);
  link.recovered();
  EXPECT_EQ(link.health(now), LinkHealth::good);
}

TEST(LinkHealthTest, late_saves_pause_a_node_for_times_that_grow) {
  SaveRecord saves;
  Nanos now = seconds(100);
  for (const int pause_s : {10, 20, 40, 60, 60}) {
    saves.failed(true, now);
    saves.failed(true, now + seconds(1));  // it began before the pause
    now += seconds(pause_s);
    EXPECT_TRUE(saves.pauses(now - milliseconds(1))) << pause_s;
    EXPECT_FALSE(saves.pauses(now)) << pause_s;
    EXPECT_TRUE(saves.fails(now)) << pause_s;
  }
  EXPECT_TRUE(saves.forgotten(now + seconds(31)));
}

TEST(LinkHealthTest, a_few_failed_saves_among_many_pause_nothing) {
  SaveRecord saves;
  for (int i = 1; i <= 1000; ++i) {
    const Nanos now = seconds(100) + milliseconds(10 * i);
    i % 50 == 0 ? saves.failed(i % 100 == 0, now) : saves.stored(now);
    ASSERT_FALSE(saves.fails(now)) << i;
  }
}
}  // namespace
}  // namespace terrace
