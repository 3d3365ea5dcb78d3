// Goal: I/O threads run what a loop hands to them, and the loop gets everything back in order.
// Method: real threads, one task for each direction.
#include "base/loop/io_threads.h"

#include <gtest/gtest.h>

#include <atomic>
#include <map>
#include <thread>
#include <vector>

namespace terrace {
namespace {

TEST(IoThreadsTest, their_number_follows_the_cpus) {
  EXPECT_EQ(io_threads_for(0, 2), 0U);
  EXPECT_EQ(io_threads_for(0, 7), 0U);
  EXPECT_EQ(io_threads_for(0, 8), 2U);
  EXPECT_EQ(io_threads_for(0, 16), 4U);
  EXPECT_EQ(io_threads_for(0, 192), 32U);
  EXPECT_EQ(client_io_threads_for(0, 7), 0U);
  EXPECT_EQ(client_io_threads_for(0, 16), 2U);
  EXPECT_EQ(client_io_threads_for(0, 192), 8U);
  EXPECT_EQ(client_io_threads_for(12, 2), 12U);
  EXPECT_EQ(io_threads_for(1, 192), 0U);
  EXPECT_EQ(io_threads_for(3, 2), 3U);
}

/// Visits an I/O thread and comes back, again and again.
struct Traveller {
  void arrive() {
    at = std::this_thread::get_id();
    home->hand(&back);
  }
  void return_home() {
    if (++trips < 1000) away->hand(&there);
  }
  Loop* home = nullptr;
  Loop* away = nullptr;
  std::thread::id at;
  int trips = 0;
  HandedMethod<Traveller, &Traveller::arrive> there{this};
  HandedMethod<Traveller, &Traveller::return_home> back{this};
};

TEST(IoThreadsTest, tasks_go_there_and_back_without_getting_lost) {
  const SystemClock clock;
  const auto home = *Loop::create({}, &clock);
  const auto threads = *IoThreads::start(2, {}, &clock);
  std::vector<Traveller> travellers(8);
  for (Traveller& each : travellers) {
    each.home = home.get();
    each.away = threads->next();
    each.away->hand(&each.there);
  }
  const Nanos end = clock.now() + seconds(20);
  for (const Traveller& each : travellers) {
    while (each.trips < 1000 && clock.now() < end) home->turn(milliseconds(10));
    EXPECT_EQ(each.trips, 1000);
    EXPECT_NE(each.at, std::this_thread::get_id());
  }
}

struct Numbered final : HandedTask {
  void run() override { seen->push_back(number); }
  std::vector<int>* seen = nullptr;
  int number = 0;
};

TEST(IoThreadsTest, a_loop_runs_handed_tasks_in_their_order) {
  const SystemClock clock;
  const auto loop = *Loop::create({}, &clock);
  std::vector<int> seen;
  std::vector<Numbered> tasks(100);
  for (int i = 0; i < 100; ++i) {
    tasks[static_cast<size_t>(i)].seen = &seen;
    tasks[static_cast<size_t>(i)].number = i;
    loop->hand(&tasks[static_cast<size_t>(i)]);
  }
  while (seen.size() < 100) loop->turn(milliseconds(10));
  for (int i = 0; i < 100; ++i) EXPECT_EQ(seen[static_cast<size_t>(i)], i);
}

TEST(IoThreadsTest, jobs_are_spread_over_the_threads_and_end_on_the_loop) {
  const SystemClock clock;
  const auto home = *Loop::create({}, &clock);
  const auto threads = *IoThreads::start(3, {}, &clock);
  const std::thread::id here = std::this_thread::get_id();
  std::vector<std::thread::id> ran_on(30);
  std::map<std::thread::id, int> jobs;
  size_t ended = 0;
  for (std::thread::id& id : ran_on) {
    const auto count = [&] {
      EXPECT_EQ(std::this_thread::get_id(), here);
      ++jobs[id];
      ++ended;
    };
    threads->run(
        home.get(), [&id] { id = std::this_thread::get_id(); }, count);
  }
  EXPECT_EQ(ended, 0U);
  while (ended < ran_on.size()) home->turn(milliseconds(10));
  EXPECT_FALSE(jobs.contains(here));
  for (const auto& [thread, count] : jobs) EXPECT_EQ(count, 10);
}

TEST(IoThreadsTest, the_jobs_of_a_batch_end_in_one_turn) {
  const SystemClock clock;
  const auto home = *Loop::create({}, &clock);
  const auto threads = *IoThreads::start(2, {}, &clock);
  std::promise<void> quick_worked, go;
  int ended = 0;
  threads->run_batched(
      home.get(), [&] { quick_worked.set_value(); }, [&] { ++ended; });
  threads->run_batched(
      home.get(), [slow = go.get_future().share()] { slow.wait(); }, [&] { ++ended; });
  const std::future<void> worked = quick_worked.get_future();
  home->turn(Nanos(0));
  worked.wait();
  for (int i = 0; i < 3; ++i) home->turn(milliseconds(1));
  EXPECT_EQ(ended, 0);
  go.set_value();
  while (ended == 0) home->turn(milliseconds(10));
  EXPECT_EQ(ended, 2);
}
}  // namespace
}  // namespace terrace
