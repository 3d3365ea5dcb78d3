// Goal: the loop runs I/O, timers, posts and cancels, each exactly once, on its own thread.
// Method: a socket pair, turns run by hand, another thread that posts; all of it with io_uring and
// with epoll.
#include "base/loop/loop.h"

#include <gtest/gtest.h>
#include <sys/resource.h>
#include <sys/socket.h>

#include <array>
#include <cerrno>
#include <cstring>
#include <future>
#include <thread>

#include "base/loop/period.h"
#include "base/loop/recorded_result.h"
#include "base/system/cpu.h"
#include "base/system/handle.h"

namespace terrace {
namespace {

class LoopTest : public ::testing::TestWithParam<LoopKind> {
 protected:
  void SetUp() override {
    auto loop = Loop::create({.kind = GetParam()}, &clock);
    ASSERT_TRUE(loop.ok()) << loop.status().to_string();
    loop_ = *std::move(loop);
    ASSERT_EQ(::socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, fds), 0);
  }
  void TearDown() override {
    ::close(fds[0]);
    ::close(fds[1]);
  }
  void turn_until(const std::function<bool()>& there) {
    for (int i = 0; i < 10'000 && !there(); ++i) loop_->turn(milliseconds(10));
    ASSERT_TRUE(there());
  }
  SystemClock clock;
  std::unique_ptr<Loop> loop_;
  int fds[2] = {-1, -1};
};

TEST_P(LoopTest, sends_and_receives) {
  std::array<char, 8> in{};
  char out[] = "terrace";
  iovec to{out, 7};
  iovec into{in.data(), in.size()};
  msghdr sent{};
  sent.msg_iov = &to;
  sent.msg_iovlen = 1;
  msghdr received{};
  received.msg_iov = &into;
  received.msg_iovlen = 1;
  RecordedResult send;
  RecordedResult receive;
  loop_->receive(fds[1], &received, &receive);
  loop_->send(fds[0], &sent, &send);
  EXPECT_EQ(receive.runs, 0);  // never inside the call
  turn_until([&] { return send.runs == 1 && receive.runs == 1; });
  EXPECT_EQ(send.value, 7);
  EXPECT_EQ(receive.value, 7);
  EXPECT_STREQ(in.data(), "terrace");
}

TEST_P(LoopTest, cancel_ends_a_waiting_receive_once) {
  std::array<char, 8> in{};
  iovec into{in.data(), in.size()};
  msghdr received{};
  received.msg_iov = &into;
  received.msg_iovlen = 1;
  RecordedResult receive;
  loop_->receive(fds[1], &received, &receive);
  loop_->turn(Nanos(0));
  loop_->cancel(&receive);
  turn_until([&] { return receive.runs == 1; });
  EXPECT_EQ(receive.value, -ECANCELED);
}

TEST_P(LoopTest, timers_fire_in_order_and_can_be_moved) {
  std::vector<int> fired;
  Timer a([&] { fired.push_back(1); });
  Timer b([&] { fired.push_back(2); });
  Timer c([&] { fired.push_back(3); });
  const Nanos now = loop_->now();
  loop_->arm(&a, now + milliseconds(30));
  loop_->arm(&b, now + milliseconds(10));
  loop_->arm(&c, now + milliseconds(20));
  loop_->arm(&a, now + milliseconds(1));  // moved to the front
  loop_->disarm(&c);
  turn_until([&] { return fired.size() == 2; });
  EXPECT_EQ(fired, (std::vector<int>{1, 2}));
  EXPECT_FALSE(c.armed());
}

TEST_P(LoopTest, posts_from_another_thread_wake_a_waiting_loop) {
  int ran = 0;
  std::thread other([&] {
    for (int i = 0; i < 100; ++i) {
      ASSERT_TRUE(loop_->post([&] { ++ran; }).ok());
    }
    ASSERT_TRUE(loop_->post([&] { loop_->stop(); }).ok());
  });
  loop_->run();
  other.join();
  EXPECT_EQ(ran, 100);
}

Nanos cpu_time_of_this_thread() {
  timespec time{};
  ::clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
  return seconds(time.tv_sec) + Nanos(time.tv_nsec);
}

TEST_P(LoopTest, a_loop_that_polls_runs_where_it_was_put_and_sleeps_in_the_end) {
  const std::vector<uint32_t> here = cpus_of_this_thread();
  constexpr Nanos kPoll = milliseconds(20);
  Nanos used{0};
  std::thread([&] {  // the thread that runs a loop also destroys it
    const auto polling =
        *Loop::create({.kind = GetParam(), .cpus = {here.back()}, .poll_for = kPoll}, &clock);
    EXPECT_EQ(cpus_of_this_thread(), here) << "it is pinned when it runs";
    Timer end([&] { polling->stop(); });
    polling->arm(&end, clock.now() + 12 * kPoll);
    ASSERT_TRUE(polling
                    ->post([&] {
                      EXPECT_EQ(cpus_of_this_thread(), std::vector<uint32_t>{here.back()});
                      used = -cpu_time_of_this_thread();
                    })
                    .ok());
    polling->run();
    used += cpu_time_of_this_thread();
  })
      .join();
  EXPECT_LT(used, 4 * kPoll) << "it looks for work for ever";
  EXPECT_EQ(cpus_of_this_thread(), here);
}

TEST_P(LoopTest, cpus_that_are_not_there_are_refused) {
  EXPECT_EQ(Loop::create({.kind = GetParam(), .cpus = {kCpusMax - 1}}, &clock).status().code(),
            StatusCode::kInvalidArgument);
}

TEST_P(LoopTest, without_two_descriptors_there_is_no_loop) {
  // The sanitizer opens a pipe when it checks a type for the first time. This call makes it do that
  // while descriptors are left.
  EXPECT_FALSE(Loop::create({.kind = GetParam(), .cpus = {kCpusMax - 1}}, &clock).ok());
  Fd first(::dup(fds[0]));  // the mailbox gets this descriptor number
  const Fd second(::dup(fds[0]));
  ASSERT_LT(first.get(), second.get());
  rlimit before{};
  ASSERT_EQ(::getrlimit(RLIMIT_NOFILE, &before), 0);
  rlimit one_left = before;
  one_left.rlim_cur = static_cast<rlim_t>(second.get());
  ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &one_left), 0);
  first.reset();
  const auto loop = Loop::create({.kind = GetParam()}, &clock);
  ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &before), 0);
  EXPECT_EQ(loop.status().code(), StatusCode::kResourceExhausted);
  EXPECT_NE(loop.status().message().find("ulimit -n"), std::string::npos)
      << loop.status().message();
}

TEST_P(LoopTest, a_full_mailbox_refuses) {
  auto small = Loop::create({.kind = GetParam(), .mailbox_tasks_max = 2}, &clock);
  ASSERT_TRUE(small.ok());
  EXPECT_TRUE((*small)->post([] {}).ok());
  EXPECT_TRUE((*small)->post([] {}).ok());
  EXPECT_EQ((*small)->post([] {}).code(), StatusCode::kResourceExhausted);
}

TEST_P(LoopTest, deferred_runs_on_the_next_turn) {
  struct Done final : Op {
    void done(Status status) override { result = std::move(status); }
    Status result;
  } op;
  loop_->defer(&op, StatusCode::kNotFound);
  EXPECT_TRUE(op.result.ok());
  loop_->turn(seconds(1));
  EXPECT_EQ(op.result.code(), StatusCode::kNotFound);
}

TEST_P(LoopTest, a_burst_of_deferred_tasks_keeps_its_order_and_lets_io_complete) {
  constexpr int kTasks = 1000;
  int ran = 0;
  int ran_before_io = -1;
  RecordedResult readable;
  ASSERT_EQ(::write(fds[0], "x", 1), 1);
  loop_->poll_readable(fds[1], &readable);
  for (int task = 0; task < kTasks; ++task) {
    loop_->defer([&, task] {
      if (readable.runs > 0 && ran_before_io < 0) ran_before_io = ran;
      EXPECT_EQ(ran++, task);
      if (ran == kTasks) loop_->stop();
    });
  }
  loop_->run();
  EXPECT_EQ(ran, kTasks);
  EXPECT_GT(ran_before_io, 0);
  EXPECT_LT(ran_before_io, kTasks / 4);
}

TEST(PeriodTest, periods_that_divide_each_other_start_together) {
  EXPECT_EQ(next_period_start(milliseconds(1800), milliseconds(250)), seconds(2));
  EXPECT_EQ(next_period_start(milliseconds(1001), seconds(1)), seconds(2));
  EXPECT_EQ(next_period_start(seconds(2), seconds(1)), seconds(3));
}

INSTANTIATE_TEST_SUITE_P(EveryBackEnd, LoopTest,
                         ::testing::Values(LoopKind::io_uring, LoopKind::epoll),
                         [](const auto& test) { return name_of(test.param); });
}  // namespace
}  // namespace terrace
