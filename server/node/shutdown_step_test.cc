// Goal: a step of the shutdown may take any time while it makes progress, and no longer than its
// timeout without. Method: a manual clock, which each look at the progress advances.
#include "server/node/shutdown_step.h"

#include <gtest/gtest.h>

#include <algorithm>

namespace terrace {
namespace {

class ShutdownStepTest : public ::testing::Test {
 protected:
  /// The step ends after 100 s, and makes progress in its first `working_seconds`.
  bool finishes(uint64_t working_seconds) {
    ShutdownStep step;
    uint64_t elapsed = 0;
    return step.wait(loop_.get(), seconds(30), [&] {
      clock_.advance(seconds(10));
      elapsed += 10;
      if (elapsed == 100) step.done(ok_status());
      return std::min(elapsed, working_seconds);
    });
  }
  ManualClock clock_;
  std::unique_ptr<Loop> loop_ = *Loop::create({.ring_entries = 64}, &clock_);
};

TEST_F(ShutdownStepTest, progress_extends_the_timeout) {
  EXPECT_TRUE(finishes(80));
}

TEST_F(ShutdownStepTest, a_step_that_stalls_times_out) {
  EXPECT_FALSE(finishes(50));
}
}  // namespace
}  // namespace terrace
