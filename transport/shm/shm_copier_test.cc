// Goal: memory that an I/O thread copies stays in use and mapped until the copy has ended. Method:
// a session whose only I/O thread is held up, so that its copy is certain to be running.
#include <gtest/gtest.h>

#include <algorithm>
#include <future>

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
}  // namespace
}  // namespace terrace
