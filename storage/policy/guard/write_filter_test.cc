// Goal: the filter saves writes only of drives that wear, and loses at most its share of the
// blocks, also if the predictions are wrong. Method: a stream of prompts with known chances, which
// return after a pause.
#include "storage/policy/guard/write_filter.h"

#include <gtest/gtest.h>

#include <deque>
#include <functional>
#include <random>

namespace terrace {
namespace {

class WriteFilterTest : public ::testing::Test {
 protected:
  static constexpr double kLossShare = 0.01;
  static constexpr int kHour = 3600;
  static constexpr size_t kPauseSeconds = 300;
  struct Shares {
    double skipped = 0;
    double lost = 0;
  };

  /// One prompt of one block in each second. Its predicted chance is from 0 to 0.3.
  Shares run(int prompts, const std::function<double(double predicted)>& true_chance) {
    Shares shares;
    std::uniform_real_distribution<double> uniform;
    for (int i = 0; i < prompts; ++i) {
      now_ += seconds(1);
      const double lost = due_losses_.front() ? 1 : 0;
      due_losses_.pop_front();
      filter_.add({1, lost, writes_per_day_ / (24 * kHour)}, now_);
      const double predicted = 0.3 * uniform(random_);
      const bool is_skipped = predicted < filter_.chance_min();
      due_losses_.push_back(is_skipped && uniform(random_) < true_chance(predicted));
      shares.skipped += is_skipped ? 1.0 / prompts : 0;
      shares.lost += lost / prompts;
    }
    return shares;
  }
  static double as_predicted(double predicted) { return predicted; }
  static double never(double /*predicted*/) { return 0; }
  static double always(double /*predicted*/) { return 1; }

  WriteFilter filter_{10};
  double writes_per_day_ = 9;
  Nanos now_ = seconds(12'345);
  std::mt19937_64 random_{1};  // NOLINT(cert-msc32-c,cert-msc51-cpp): repeatable
  std::deque<bool> due_losses_ = std::deque<bool>(kPauseSeconds);
};

TEST_F(WriteFilterTest, it_spends_its_share_of_the_blocks_on_the_least_likely_prompts) {
  const Shares shares = run(24 * kHour, as_predicted);
  EXPECT_LE(shares.lost, kLossShare);
  // A fixed limit of sqrt(2 x 0.3 x 0.01) is the best, and skips 26 %.
  EXPECT_GT(shares.skipped, 0.22);
}

TEST_F(WriteFilterTest, the_limit_settles_although_the_losses_come_late) {
  run(8 * kHour, as_predicted);
  for (int look = 0; look < 48; ++look) {
    run(kHour / 6, as_predicted);
    EXPECT_NEAR(filter_.chance_min(), 0.075, 0.03) << look;
  }
}

TEST_F(WriteFilterTest, wrong_predictions_lose_no_more) {
  EXPECT_LE(run(24 * kHour, always).lost, 1.02 * kLossShare);
}

TEST_F(WriteFilterTest, it_stops_when_prompts_begin_to_return_and_resumes_after_a_bounded_time) {
  run(3 * kHour, never);
  EXPECT_DOUBLE_EQ(filter_.chance_min(), 0.1);
  run(3 * kPauseSeconds, always);
  EXPECT_EQ(filter_.chance_min(), 0);
  run(2 * kHour, never);
  EXPECT_GT(filter_.chance_min(), 0);
}

TEST_F(WriteFilterTest, it_skips_nothing_until_it_has_made_up_for_a_burst_of_losses) {
  run(3 * kHour, never);
  filter_.add({.lost_blocks = kHour}, now_);
  EXPECT_EQ(run(kHour, never).skipped, 0);
  EXPECT_GT(run(2 * kHour, never).skipped, 0);
}

TEST_F(WriteFilterTest, it_waits_ten_minutes_after_its_start_and_after_a_reset) {
  for (int round = 0; round < 2; ++round) {
    EXPECT_EQ(run(600, never).skipped, 0);
    run(2, never);
    EXPECT_GT(filter_.chance_min(), 0);
    filter_.reset();
  }
}

TEST_F(WriteFilterTest, a_drive_within_its_rating_gets_every_write) {
  writes_per_day_ = 0.9;
  EXPECT_EQ(run(4 * kHour, never).skipped, 0);
  writes_per_day_ = 1.2;
  EXPECT_GT(run(kHour, never).skipped, 0);
}

TEST_F(WriteFilterTest, a_larger_share_skips_more) {
  filter_ = WriteFilter(40);
  const Shares shares = run(24 * kHour, as_predicted);
  EXPECT_LE(shares.lost, 0.04);
  EXPECT_GT(shares.skipped, 0.45);  // of 52 % at best
}

TEST_F(WriteFilterTest, the_share_zero_turns_it_off) {
  filter_ = WriteFilter(0);
  EXPECT_EQ(run(4 * kHour, never).skipped, 0);
}

TEST_F(WriteFilterTest, requests_that_compute_nothing_leave_it_off) {
  for (int i = 0; i < kHour; ++i) filter_.add({0, -1, 1}, seconds(i));
  EXPECT_EQ(filter_.chance_min(), 0);
}
}  // namespace
}  // namespace terrace
