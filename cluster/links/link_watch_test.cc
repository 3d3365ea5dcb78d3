#include "cluster/links/link_watch.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {
constexpr Nanos kWatchedLimit = milliseconds(20);

void answer_each_second(LinkWatch* watch, int first, int last, Nanos took) {
  for (int at = first; at <= last; ++at) {
    watch->answered(seconds(at) - took, seconds(at), kWatchedLimit);
  }
}

TEST(LinkWatchTest, short_outages_are_no_fault) {
  LinkWatch watch;
  for (int begin = 0; begin < 100; begin += 10) {
    watch.failed("refused", seconds(begin));
    watch.failed("refused", seconds(begin + 4));
    EXPECT_FALSE(watch.fault(seconds(begin + 4)));
    watch.connected(seconds(begin + 5));
  }
}

TEST(LinkWatchTest, a_lasting_outage_is_a_fault_until_a_session_lasts) {
  LinkWatch watch;
  watch.failed("first", seconds(0));
  watch.failed("second", seconds(5));
  EXPECT_EQ(watch.fault(seconds(500)),
            (LinkFault{.kind = LinkFault::Kind::no_session, .detail = "second"}));
  watch.connected(seconds(500));
  EXPECT_TRUE(watch.fault(seconds(502)));
  EXPECT_FALSE(watch.fault(seconds(503)));
}

TEST(LinkWatchTest, sessions_that_fail_at_once_are_one_outage) {
  LinkWatch watch;
  for (int at = 0; at <= 6; at += 2) {
    watch.failed("it has stopped answering", seconds(at));
    watch.connected(seconds(at) + milliseconds(100));
  }
  EXPECT_TRUE(watch.fault(seconds(7)));
}

TEST(LinkWatchTest, lookups_are_slow_only_if_none_was_fast) {
  LinkWatch watch;
  answer_each_second(&watch, 1, 5, milliseconds(30));
  EXPECT_FALSE(watch.fault(seconds(5)));
  answer_each_second(&watch, 6, 6, milliseconds(90));
  EXPECT_EQ(watch.fault(seconds(6)).value_or(LinkFault()).detail,
            "each lookup takes at least 30 ms, over half of its node_patience");
  EXPECT_FALSE(watch.fault(seconds(67)));
  answer_each_second(&watch, 7, 7, kWatchedLimit);
  EXPECT_FALSE(watch.fault(seconds(7)));
}

TEST(LinkWatchTest, one_stall_of_many_lookups_is_no_fault) {
  LinkWatch watch;
  for (int at = 1; at < 20; ++at) watch.answered(seconds(0), seconds(at), kWatchedLimit);
  EXPECT_FALSE(watch.fault(seconds(20)));
}
}  // namespace
}  // namespace terrace
