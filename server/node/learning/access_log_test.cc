// Goal: a reader gets whole requests or learns how much it missed, and the log ends with its
// reader. Method: a small ring and a clock that the test moves.
#include "server/node/learning/access_log.h"

#include <gtest/gtest.h>

#include "base/identity.h"

namespace terrace {
namespace {

class AccessLogTest : public ::testing::Test {
 protected:
  void look_up(uint32_t keys) {
    for (uint32_t i = 0; i < keys; ++i) {
      log_.add({NamespaceId{1}, 16}, sha256(std::to_string(i)), {"lookup", "OK", Tier::dram, i});
    }
  }
  std::vector<AccessRecord> read(size_t records) { return log_.read(&next_, records, &lost_); }
  ManualClock clock_;
  TagTable tags_;
  AccessLog log_{&clock_, &tags_, 10};
  uint64_t next_ = AccessLog::kFromNow;
  uint64_t lost_ = 0;
};

TEST_F(AccessLogTest, a_slow_reader_misses_whole_requests) {
  EXPECT_TRUE(read(1).empty());
  for (const uint32_t keys : {5U, 4U, 3U}) look_up(keys);
  const std::vector<AccessRecord> second = read(1);
  EXPECT_EQ(lost_, 5U);
  ASSERT_EQ(second.size(), 4U);
  EXPECT_EQ(second[0].parent, 0U);
  EXPECT_EQ(second[3].parent, second[2].name);
  EXPECT_EQ(second[3].tokens, 16U);
  EXPECT_EQ(read(100).size(), 3U);
  look_up(11);  // larger than the ring
  EXPECT_TRUE(read(100).empty());
  EXPECT_EQ(lost_, 16U);
}

TEST_F(AccessLogTest, records_only_while_it_is_read) {
  look_up(2);
  EXPECT_TRUE(read(100).empty());
  clock_.advance(seconds(9));
  look_up(2);
  EXPECT_TRUE(log_.recording());
  clock_.advance(seconds(1));
  look_up(2);
  EXPECT_FALSE(log_.recording());
  EXPECT_TRUE(read(100).empty());
  EXPECT_EQ(lost_, 2U);
}
}  // namespace
}  // namespace terrace
