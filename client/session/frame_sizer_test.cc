// Goal: frames are long only on a link that was fast in the last fetch.
#include "client/session/frame_sizer.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {

constexpr Nanos kNow = seconds(100);

TEST(FrameSizer, follows_the_rate_of_the_last_fetch) {
  FrameSizer sizer(2);
  EXPECT_EQ(sizer.frame_bytes(kGiB, kNow), kMiB);
  sizer.fetched(64 * kMiB, milliseconds(10), kNow);
  EXPECT_EQ(sizer.frame_bytes(kGiB, kNow), 16 * kMiB);
  EXPECT_EQ(sizer.frame_bytes(kGiB, kNow + seconds(3)), kMiB);
  sizer.fetched(0, microseconds(100), kNow);  // a miss
  EXPECT_EQ(sizer.frame_bytes(kGiB, kNow), 16 * kMiB);
  sizer.fetched(64 * kMiB, milliseconds(320), kNow);
  EXPECT_EQ(sizer.frame_bytes(kGiB, kNow), 4 * kMiB);
  sizer.fetched(0, milliseconds(500), kNow);  // a deadline
  EXPECT_EQ(sizer.frame_bytes(kGiB, kNow), kMiB);
}

TEST(FrameSizer, leaves_a_frame_for_each_connection) {
  FrameSizer sizer(8);
  sizer.fetched(64 * kMiB, milliseconds(1), kNow);
  EXPECT_EQ(sizer.frame_bytes(kGiB, kNow), 4 * kMiB);
  EXPECT_EQ(sizer.frame_bytes(16 * kMiB, kNow), 2 * kMiB);
}
}  // namespace
}  // namespace terrace
