// Goal: memory that an I/O thread copies stays in use and mapped until the copy has ended. Method:
// a session whose only I/O thread is held up, so that its copy is certain to be running.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstring>
#include <future>

#include "base/system/cpu.h"
#include "base/system/prng.h"
#include "tests/contract/shm_fixture.h"

namespace terrace {
namespace {

class ShmCopierTest : public ShmFixture {
 protected:
  void SetUp() override {
    engine.io_threads = *IoThreads::start(1, {}, &clock);
    start({.io_threads = engine.io_threads.get()});
    ASSERT_TRUE(connect().ok());
    region_ = register_at_engine(into_);
    engine.io_threads->run(
        engine.loop.get(), [until = go_.get_future().share()] { until.wait(); }, [] {});
    const std::span<std::byte> from = exporter.memory().first(kMiB);
    std::fill(from.begin(), from.end(), std::byte{7});
    ASSERT_TRUE(write(server.get(), node.peer, from, {region_, 0, kMiB}, &written_).ok());
    ASSERT_TRUE(turn_until([&] { return client->region_in_use(region_); }));
  }
  void turn_a_while() {
    int turns = 0;
    turn_until([&] { return ++turns > 50; });
  }
  std::vector<std::byte> into_ = std::vector<std::byte>(kMiB);
  RegionId region_{};
  CountingOp written_;
  std::promise<void> go_;
};

TEST_F(ShmCopierTest, a_quiesce_waits_for_the_copies_of_its_tag_only) {
  CountingOp own;
  CountingOp other;
  client->quiesce(engine.peer, 1, &own);
  client->quiesce(engine.peer, 2, &other);
  turn_a_while();
  EXPECT_EQ(own.runs, 0);
  EXPECT_EQ(other.runs, 1);
  EXPECT_EQ(client->unregister_region(region_).code(), StatusCode::kFailedPrecondition);
  go_.set_value();
  ASSERT_TRUE(turn_until([&] { return own.runs == 1 && written_.runs == 1; }));
  EXPECT_TRUE(client->unregister_region(region_).ok());
}

TEST_F(ShmCopierTest, a_retracted_file_stays_mapped_for_the_copy) {
  server->retract(kFileNumber);
  EXPECT_TRUE(turn_until([&] { return client->metrics().files_mapped.get() == 0; }));
  go_.set_value();
  ASSERT_TRUE(turn_until([&] { return written_.runs == 1; }));
  EXPECT_TRUE(into_ == std::vector<std::byte>(kMiB, std::byte{7}));
}

TEST_F(ShmCopierTest, a_session_ends_after_its_copy_and_does_not_deliver_it) {
  server->close_peer(node.peer, StatusCode::kUnavailable);
  turn_a_while();
  EXPECT_EQ(client->metrics().peers.get(), 1U);
  go_.set_value();
  ASSERT_TRUE(turn_until([&] { return client->metrics().peers.get() == 0; }));
  EXPECT_EQ(client->metrics().writes_in.get(), 0U);
}

class SecondCopyThreadTest : public ShmFixture {
 protected:
  void SetUp() override { start({.second_thread = true}); }
  /// Returns the bytes that the second thread has copied of `count` writes that arrive together.
  uint64_t write_together(size_t count) {
    const std::span<std::byte> from = exporter.memory().first(kMiB);
    Prng(count).fill(from);
    std::vector<std::byte> into(count * kMiB);
    const RegionId region = register_at_engine(into);
    const uint64_t before = client->metrics().bytes_second_thread.get();
    CountingOp written[8];
    for (size_t i = 0; i < count; ++i) {
      EXPECT_TRUE(write(server.get(), node.peer, from, {region, i * kMiB, kMiB}, &written[i]).ok());
    }
    int turns = 0;
    turn_until([&] { return ++turns > 20; }, false);
    const auto ended = [](const CountingOp& op) { return op.runs == 1; };
    EXPECT_TRUE(turn_until([&] { return std::all_of(written, written + count, ended); }));
    for (size_t i = 0; i < count; ++i) {
      EXPECT_EQ(std::memcmp(&into[i * kMiB], from.data(), kMiB), 0) << i;
    }
    EXPECT_TRUE(client->unregister_region(region).ok());
    return client->metrics().bytes_second_thread.get() - before;
  }
};

TEST_F(SecondCopyThreadTest, it_takes_a_part_of_a_long_run_and_nothing_of_a_short_one) {
  ASSERT_TRUE(connect().ok());
  EXPECT_EQ(write_together(2), 0U);
  const uint64_t taken = write_together(8);
  EXPECT_EQ(taken > 0, count_cpus({}) > 1);
  EXPECT_LE(taken, 5 * kMiB) << "the loop copies the first two and the last one";
}
}  // namespace
}  // namespace terrace
