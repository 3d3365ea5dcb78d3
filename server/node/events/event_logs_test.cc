// Goal: a reader gets each event of its tenant once and in order, or a gap; memory is bounded.
#include "server/node/events/event_logs.h"

#include <gtest/gtest.h>

#include <cstring>

#include "base/system/prng.h"

namespace terrace {
namespace {

class EventLogsTest : public ::testing::Test {
 protected:
  static constexpr size_t kAll = EventLogs::kEventsKept;
  /// Namespace n is of tenant "n". The key has the number of the event among those of its tenant.
  void add(uint32_t ns, size_t count) {
    for (size_t i = 0; i < count; ++i) {
      TierChange change{.key = {}, .ns = NamespaceId{ns}, .after = mask_of(Tier::dram)};
      const uint64_t number = added_[ns]++;
      std::memcpy(change.key.digest.data(), &number, sizeof(number));
      logs_.add(change);
    }
  }
  EventLogs::Part read(const std::string& tenant, EventCursor from = {}, size_t at_most = kAll) {
    return *logs_.read(tenant, from, 1, at_most);
  }

  ManualClock clock_;
  EventLogs logs_{[](NamespaceId ns) { return std::to_string(static_cast<uint32_t>(ns)); },
                  &clock_};
  std::map<uint32_t, uint64_t> added_;
};

TEST_F(EventLogsTest, a_reader_gets_each_event_in_order_or_a_gap) {
  Prng random(7);
  EventCursor cursor = read("1").next;
  int gaps = 0, full_reads = 0;
  for (int round = 0; round < 40; ++round) {
    add(1, random.below(kAll / 2));
    const bool overwritten = added_[1] - cursor.sequence > kAll;
    const EventLogs::Part part = read("1", cursor, kAll / 8);
    ASSERT_EQ(part.gap, overwritten);
    for (const TierChange& change : part.changes) {
      ASSERT_EQ(ChunkKeyHash()(change.key), cursor.sequence++);
    }
    ASSERT_EQ(part.next.sequence, part.gap ? added_[1] : cursor.sequence);
    cursor = part.next;
    gaps += part.gap ? 1 : 0;
    full_reads += part.changes.size() == kAll / 8 ? 1 : 0;
  }
  EXPECT_GT(gaps, 0);
  EXPECT_GT(full_reads, 0);
}

TEST_F(EventLogsTest, the_log_keeps_exactly_its_limit) {
  const EventCursor begin = read("1").next;
  add(1, kAll);
  EXPECT_EQ(read("1", begin).changes.size(), kAll);
  add(1, 1);
  EXPECT_TRUE(read("1", begin).gap);
}

TEST_F(EventLogsTest, another_tenant_changes_neither_events_nor_numbers) {
  add(2, 1);  // before its log exists
  const EventCursor mine = read("1").next, theirs = read("2").next;
  add(2, 2 * kAll);
  add(3, 5);
  add(1, 2);
  const EventLogs::Part part = read("1", mine);
  EXPECT_FALSE(part.gap);
  ASSERT_EQ(part.changes.size(), 2u);
  EXPECT_EQ(part.next.sequence, 2u);
  EXPECT_EQ(read("2").next.sequence, 2 * kAll);
  EXPECT_TRUE(read("1", theirs).changes.empty());
}

TEST_F(EventLogsTest, a_cursor_of_another_log_or_of_the_future_is_a_gap) {
  const EventLogs::Part first = read("1");
  EXPECT_FALSE(first.gap);
  EXPECT_TRUE(read("1", {first.next.log, 1}).gap);
  logs_.start_again();
  EXPECT_TRUE(read("1", first.next).gap);
}

TEST_F(EventLogsTest, a_read_can_wait_for_several_events) {
  const EventCursor begin = read("1").next;
  add(1, 2);
  EXPECT_EQ(logs_.read("1", begin, 3, kAll)->next, begin);
  EXPECT_EQ(logs_.read("1", begin, 2, kAll)->changes.size(), 2u);
}

TEST_F(EventLogsTest, logs_without_readers_make_room) {
  for (size_t i = 0; i < EventLogs::kLogsMax; ++i) read(std::to_string(i));
  EXPECT_EQ(logs_.read("late", {}, 1, 1).status().code(), StatusCode::kResourceExhausted);
  const EventCursor unread = read("1").next;
  add(1, 1);
  clock_.advance(EventLogs::kKeptUnread + seconds(1));
  const EventCursor kept = read("2").next;
  EXPECT_TRUE(logs_.read("late", {}, 1, 1).ok());
  add(1, 1);
  EXPECT_TRUE(read("1", unread).gap);
  EXPECT_FALSE(read("2", kept).gap);
}
}  // namespace
}  // namespace terrace
