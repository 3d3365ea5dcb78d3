// Goal: priorities share a full window by weight, tenants and operations take turns, limited
// tenants and stalled peers delay no other, and every acquired byte is accounted for. Method: a
// simulated connection on a manual clock, which completes a number of frames per millisecond, in
// the order in which they were granted.
#include "server/node/requests/pacer.h"

#include <gtest/gtest.h>

#include <memory>

#include "base/system/prng.h"

namespace terrace {
namespace {

constexpr uint64_t kFrame = 256 * kKiB;

class PacerTest : public ::testing::Test {
 protected:
  /// An operation that always has another frame to move.
  struct Mover {
    Mover(PacerTest* t, OpPriority priority, const std::string& tenant, uint64_t peer)
        : test(t),
          peer_id(peer),
          flow(t->pacer.get(), priority, tenant, PeerId{peer}, [this] { resume(); }) {}
    void resume() {
      while (!over && flow.acquire(kFrame)) test->wire.push_back(this);
    }
    PacerTest* const test;
    const uint64_t peer_id;
    bool over = false;
    uint64_t moved = 0;
    PacedFlow flow;
  };
  Mover* mover(OpPriority priority, const std::string& tenant, uint64_t peer) {
    movers.push_back(std::make_unique<Mover>(this, priority, tenant, peer));
    return movers.back().get();
  }
  void open(PacerOptions options) { pacer = std::make_unique<Pacer>(loop.get(), options); }
  void go() {
    for (const auto& each : movers) each->resume();
  }
  /// Simulates a millisecond in which `frames` frames complete. The peer `stalled` receives
  /// nothing.
  void tick(uint32_t frames) {
    std::deque<Mover*> remaining;
    while (frames > 0 && !wire.empty()) {
      Mover* const next = wire.front();
      wire.pop_front();
      if (next->peer_id == stalled) {
        remaining.push_back(next);
        continue;
      }
      --frames;
      next->moved += kFrame;
      next->flow.completed(kFrame);
      next->resume();
    }
    for (auto it = remaining.rbegin(); it != remaining.rend(); ++it) wire.push_front(*it);
    clock.advance(milliseconds(1));
    for (int i = 0; i < 4; ++i) loop->turn(Nanos(0));
  }
  void TearDown() override {
    for (const auto& each : movers) each->over = true;
    movers.clear();
    loop->turn(Nanos(0));
    EXPECT_EQ(pacer->metrics().in_flight_bytes.get(), 0u);
    pacer.reset();
  }

  ManualClock clock;
  std::unique_ptr<Loop> loop = *Loop::create({}, &clock);
  std::unique_ptr<Pacer> pacer;
  std::vector<std::unique_ptr<Mover>> movers;
  std::deque<Mover*> wire;
  uint64_t stalled = 0;
};

TEST_F(PacerTest, no_operation_waits_while_the_window_has_room) {
  open({.window_bytes = 8 * kMiB});
  Mover* const store = mover(OpPriority::store, "a", 1);
  for (int i = 0; i < 8; ++i) EXPECT_TRUE(store->flow.acquire(kFrame));
  EXPECT_EQ(pacer->metrics().granted_bytes[2].get(), 8 * kFrame);
  EXPECT_EQ(pacer->metrics().waiting[2].get(), 0u);
}

TEST_F(PacerTest, flows_that_the_transport_refused_wait_until_bytes_of_their_peer_arrive) {
  open({.window_bytes = 8 * kMiB});
  int resumed = 0;
  const auto count = [&resumed] { ++resumed; };
  PacedFlow sending(pacer.get(), OpPriority::load, "a", PeerId{1}, count);
  PacedFlow refused(pacer.get(), OpPriority::load, "a", PeerId{1}, count);
  EXPECT_FALSE(refused.wait_for_peer(kFrame)) << "nothing would wake it";
  ASSERT_TRUE(sending.acquire(kFrame) && sending.acquire(kFrame));
  ASSERT_TRUE(refused.wait_for_peer(kFrame));
  sending.refund(kFrame);
  for (int i = 0; i < 10; ++i) tick(0);
  EXPECT_EQ(resumed, 0);
  sending.completed(kFrame);
  tick(0);
  EXPECT_EQ(resumed, 1);
}

TEST_F(PacerTest, priorities_share_by_weight) {
  open({.window_bytes = 4 * kMiB, .weights = {16, 4, 1}});
  Mover* const load = mover(OpPriority::load, "a", 1);
  Mover* const prefetch = mover(OpPriority::prefetch, "a", 2);
  Mover* const store = mover(OpPriority::store, "a", 3);
  go();
  for (int i = 0; i < 2000; ++i) tick(4);
  const auto share = [&](const Mover* m) {
    return static_cast<double>(m->moved) /
           static_cast<double>(load->moved + prefetch->moved + store->moved);
  };
  EXPECT_NEAR(share(load), 16.0 / 21, 0.02);
  EXPECT_NEAR(share(prefetch), 4.0 / 21, 0.02);
  EXPECT_NEAR(share(store), 1.0 / 21, 0.01);
}

TEST_F(PacerTest, an_idle_priority_neither_owes_nor_saves) {
  open({.window_bytes = 4 * kMiB, .weights = {16, 4, 1}});
  Mover* const store = mover(OpPriority::store, "a", 1);
  Mover* const other = mover(OpPriority::store, "a", 2);
  go();
  for (int i = 0; i < 500; ++i) tick(4);  // no other priority: all of the bandwidth
  EXPECT_NEAR(static_cast<double>(store->moved + other->moved), 2000.0 * kFrame, 32.0 * kFrame);
  Mover* const load = mover(OpPriority::load, "a", 3);
  const uint64_t before = store->moved + other->moved;
  load->resume();
  for (int i = 0; i < 500; ++i) tick(4);
  // The stores do not pay for their earlier use, and the load gets its share at once.
  EXPECT_NEAR(static_cast<double>(load->moved), 2000.0 * kFrame * 16 / 17, 60.0 * kFrame);
  EXPECT_GT(store->moved + other->moved, before);
}

TEST_F(PacerTest, tenants_take_turns_however_many_operations_they_have) {
  open({.window_bytes = 4 * kMiB});
  for (uint64_t i = 0; i < 20; ++i) mover(OpPriority::load, "many", 10 + i % 4);
  Mover* const few = mover(OpPriority::load, "few", 1);
  go();
  for (int i = 0; i < 1000; ++i) tick(4);
  EXPECT_NEAR(static_cast<double>(few->moved), 2000.0 * kFrame, 100.0 * kFrame);
}

TEST_F(PacerTest, stores_of_a_tenant_run_in_order_in_half_of_the_window) {
  open({.window_bytes = 4 * kMiB});
  Mover* const first = mover(OpPriority::store, "a", 1);
  Mover* const second = mover(OpPriority::store, "a", 1);
  second->resume();  // requests bytes before the older one does
  EXPECT_EQ(wire.size(), 2 * kMiB / kFrame);
  first->resume();
  for (int i = 0; i < 100; ++i) tick(4);
  EXPECT_LE(second->moved, 3 * kMiB);
  first->over = true;
  first->flow.stop();
  const uint64_t before = second->moved;
  for (int i = 0; i < 100; ++i) tick(4);
  EXPECT_GE(second->moved - before, 380 * kFrame);
}

TEST_F(PacerTest, a_limited_tenant_gets_its_rate_and_the_others_the_rest) {
  open({.window_bytes = 4 * kMiB, .tenant_bytes_per_s_max = {{"capped", 100 * kMiB}}});
  Mover* const capped = mover(OpPriority::load, "capped", 1);
  Mover* const free = mover(OpPriority::store, "free", 2);
  go();
  for (int i = 0; i < 2000; ++i) tick(4);
  EXPECT_NEAR(static_cast<double>(capped->moved), 200.0 * kMiB, 6.0 * kMiB);
  EXPECT_NEAR(static_cast<double>(free->moved), 8000.0 * kFrame - 200.0 * kMiB, 20.0 * kMiB);
}

TEST_F(PacerTest, a_stalled_peer_does_not_hold_the_window) {
  open({.window_bytes = 4 * kMiB});
  stalled = 1;
  for (int i = 0; i < 8; ++i) mover(OpPriority::load, "a", 1);
  Mover* const honest = mover(OpPriority::store, "a", 2);
  go();
  for (int i = 0; i < 1000; ++i) tick(4);
  EXPECT_EQ(pacer->metrics().slow_peers.get(), 1u);
  EXPECT_GE(honest->moved, 3200 * kFrame);
  stalled = 0;  // it receives again, and gets its share by weight
  const uint64_t before = honest->moved;
  for (int i = 0; i < 1000; ++i) tick(4);
  EXPECT_EQ(pacer->metrics().slow_peers.get(), 0u);
  EXPECT_LE(honest->moved - before, 1500 * kFrame);
}

TEST_F(PacerTest, many_clients_of_one_slow_network_are_not_slow_clients) {
  open({.window_bytes = 16 * kMiB});
  for (uint64_t peer = 1; peer <= 100; ++peer) mover(OpPriority::load, "a", peer);
  Mover* const store = mover(OpPriority::store, "a", 200);
  go();
  for (int i = 0; i < 3000; ++i) tick(1);  // 64 frames in the window: more than three periods
  EXPECT_EQ(pacer->metrics().slow_peers.get(), 0u);
  EXPECT_LE(store->moved, 250 * kFrame) << "its weight, a seventeenth";
}

TEST_F(PacerTest, a_blocked_priority_saves_no_share) {
  open({.window_bytes = 4 * kMiB, .tenant_bytes_per_s_max = {{"capped", kMiB}}});
  Mover* const load = mover(OpPriority::load, "a", 1);
  mover(OpPriority::prefetch, "capped", 2);  // over its limit nearly always
  go();
  for (int i = 0; i < 5000; ++i) tick(4);
  mover(OpPriority::prefetch, "free", 3)->resume();
  const uint64_t before = load->moved;
  for (int i = 0; i < 1000; ++i) tick(4);
  EXPECT_GE(load->moved - before, 4000 * kFrame * 7 / 10) << "16 to 4";
}

TEST_F(PacerTest, a_refund_undoes_a_grant) {
  open({.window_bytes = 4 * kMiB, .tenant_bytes_per_s_max = {{"capped", 10 * kMiB}}});
  Mover* const capped = mover(OpPriority::store, "capped", 1);
  for (int i = 0; i < 1000; ++i) {
    if (capped->flow.acquire(kFrame)) capped->flow.refund(kFrame);
    loop->turn(Nanos(0));
  }
  EXPECT_EQ(pacer->metrics().granted_bytes[2].get(), 0u);
  EXPECT_TRUE(capped->flow.acquire(kFrame));
  capped->flow.completed(kFrame);
}

TEST_F(PacerTest, a_slow_reader_does_not_hold_the_window) {
  open({.window_bytes = 4 * kMiB});
  for (int i = 0; i < 8; ++i) mover(OpPriority::load, "a", 1);
  Mover* const honest = mover(OpPriority::load, "a", 2);
  go();
  for (int i = 0; i < 2000; ++i) {
    stalled = i % 25 == 0 ? 0 : 1;  // receives a few frames now and then
    tick(4);
  }
  EXPECT_GE(honest->moved, 6000 * kFrame);
}

TEST_F(PacerTest, stop_leaves_the_queue_and_returns_a_grant) {
  open({.window_bytes = 2 * kMiB});
  Mover* const one = mover(OpPriority::load, "a", 1);
  Mover* const two = mover(OpPriority::load, "b", 2);
  Mover* const three = mover(OpPriority::load, "c", 3);
  go();
  three->over = true;
  three->flow.stop();
  EXPECT_EQ(pacer->metrics().waiting[0].get(), 2u);
  // The pacer may have granted bytes that no flow has acquired yet.
  wire.front()->flow.completed(kFrame);
  wire.pop_front();
  one->flow.stop();
  two->flow.stop();
  EXPECT_EQ(pacer->metrics().waiting[0].get(), 0u);
  for (Mover* each : wire) each->flow.completed(kFrame);
  wire.clear();
  EXPECT_EQ(pacer->metrics().in_flight_bytes.get(), 0u);
}

TEST_F(PacerTest, random_operations_leave_no_bytes_in_flight) {
  for (uint64_t seed = 1; seed <= 200; ++seed) {
    SCOPED_TRACE("seed " + std::to_string(seed));
    Prng prng(seed);
    open({.window_bytes = 2 * kMiB, .tenant_bytes_per_s_max = {{"t1", 50 * kMiB}}});
    for (int step = 0; step < 60; ++step) {
      if (prng.chance(40)) {
        mover(static_cast<OpPriority>(prng.below(3)), "t" + std::to_string(prng.below(3)),
              prng.below(4))
            ->resume();
      }
      if (prng.chance(20) && !movers.empty()) {
        const size_t i = prng.below(movers.size());
        std::erase(wire, movers[i].get());  // its destructor returns the acquired bytes
        movers.erase(movers.begin() + static_cast<ptrdiff_t>(i));
      }
      if (prng.chance(10)) stalled = prng.below(5);
      tick(static_cast<uint32_t>(prng.below(5)));
    }
    wire.clear();
    TearDown();
  }
  open({});
}

TEST(OpPriorityTest, unknown_priorities_are_refused) {
  EXPECT_EQ(*priority_of(1), OpPriority::prefetch);
  EXPECT_EQ(priority_of(3).status().code(), StatusCode::kInvalidArgument);
}
}  // namespace
}  // namespace terrace
