// Goal: frames are long only on a link that was fast in the last fetch.
#include "client/session/frame_sizer.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {

TEST(FrameSizer, follows_the_rate_of_the_last_fetch) {
  FrameSizer sizer(2);
  EXPECT_EQ(sizer.frame_bytes(kGiB), kMiB);
  sizer.fetched(64 * kMiB, milliseconds(10));
  EXPECT_EQ(sizer.frame_bytes(kGiB), 16 * kMiB);
  sizer.fetched(0, microseconds(100));  // a miss
  EXPECT_EQ(sizer.frame_bytes(kGiB), 16 * kMiB);
  sizer.fetched(64 * kMiB, milliseconds(320));
  EXPECT_EQ(sizer.frame_bytes(kGiB), 4 * kMiB);
  sizer.fetched(0, milliseconds(500));  // a deadline
  EXPECT_EQ(sizer.frame_bytes(kGiB), kMiB);
}

TEST(FrameSizer, leaves_a_frame_for_each_connection) {
  FrameSizer sizer(8);
  sizer.fetched(64 * kMiB, milliseconds(1));
  EXPECT_EQ(sizer.frame_bytes(kGiB), 4 * kMiB);
  EXPECT_EQ(sizer.frame_bytes(16 * kMiB), 2 * kMiB);
}
}  // namespace
}  // namespace terrace
