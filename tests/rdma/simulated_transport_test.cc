// Goal: on cards that behave as mlx5, sessions that end lose no receive buffer, ranks keep their
// rail, and a restored path gets its share. Method: real transports on simulated cards.
#include <algorithm>
#include <deque>

#include "tests/rdma/rdma_fixture.h"
#include "tests/rdma/simulated_cards.h"

namespace terrace {
namespace {

namespace cards = simulated_cards;

RdmaOptions on_cards(const std::vector<size_t>& numbers) {
  RdmaOptions options;
  for (const size_t card : numbers) options.devices.push_back("card" + std::to_string(card));
  options.path_retry_interval = milliseconds(10);
  options.handshake_timeout = seconds(600);
  options.bounce_buffers = options.small_bounce_buffers = 1;
  return options;
}

class SimulatedCardsTest : public RdmaFixture {
 protected:
  void SetUp() override { cards::install(8); }

  /// `a` is on card 0, and `b` on card 1. The session ends while both send.
  void end_a_session(Prng* prng, cards::Faults faults) {
    const int closes = a.side.closes;
    connect(1);
    faults.holds_receives = prng->chance(70);
    for (const size_t card : {0u, 1u}) cards::set(card, faults);
    const std::vector<std::byte> body(1 + prng->below(64 * kKiB));
    for (RdmaNode* const each : {&a, &b}) {
      ASSERT_TRUE(each->rdma->send_message(each->side.peer, {.body = body}).ok());
      each->turn();
    }
    const uint64_t how = prng->below(4);  // the client closes, the node, both, or a port fails
    if (how == 0 || how == 2) a.rdma->close_peer(a.side.peer, StatusCode::kCancelled);
    if (how == 1 || how == 2) b.rdma->close_peer(b.side.peer, StatusCode::kCancelled);
    faults.down = how == 3;
    cards::set(prng->below(2), faults);
    ASSERT_TRUE(turn_until([&] {
      // The other side's queue pair then fails before its owner stops it.
      for (RdmaNode* const each : {&a, &b})
        (void)each->rdma->send_message(each->side.peer, {.body = {}});
      return a.side.closes > closes && b.side.closes > closes;
    }));
    turn_a_few_times();  // polls that find nothing do not end the drain
    faults.down = faults.holds_receives = false;
    for (const size_t card : {0u, 1u}) cards::set(card, faults);
    turn_a_few_times();
    a.side.messages.clear();
    b.side.messages.clear();
  }
  void turn_a_few_times() {
    for (int i = 0; i < 4; ++i) {
      for (RdmaNode* const each : {&a, &b}) each->side.loop->turn(Nanos(0));
    }
  }
  static uint64_t queue_pairs() {
    return cards::counts(0).queue_pairs + cards::counts(1).queue_pairs;
  }
  void expect_all_buffers(uint64_t sessions) {
    connect(1);
    for (const size_t card : {0u, 1u}) {
      EXPECT_GT(cards::counts(card).buffers_at_stops, sessions);
      EXPECT_EQ(cards::counts(card).lost_buffers, 0u);
      EXPECT_TRUE(
          turn_until([&] { return cards::counts(card).posted_buffers == kRdmaPathFrames; }));
      EXPECT_EQ((card == 0 ? a : b).rdma->metrics().receive_buffers.get(), kRdmaPathFrames);
    }
  }
  /// Connects a rank to `b`, and returns the port of `b`.
  size_t port_for(RdmaNode* rank, int session) {
    const auto offer = *rank->rdma->open(secret_of(session));
    const RdmaRoutes routes = *b.rdma->pair_ports(offer.endpoint);
    const auto answer = *b.rdma->accept(secret_of(session), offer.endpoint, routes);
    CountingOp op;
    TERRACE_CHECK(
        rank->rdma->establish(offer.peer, answer.endpoint, clock.now() + seconds(60), &op).ok());
    while (op.runs == 0) {
      rank->turn();
      b.turn();
    }
    EXPECT_EQ(op.result.message(), "");
    return routes[0].port.value_or(kRdmaPathsMax);
  }
};

TEST_F(SimulatedCardsTest, a_thousand_sessions_that_end_during_traffic_lose_no_receive_buffer) {
  start(on_cards({0}), on_cards({1}));
  Prng prng(1);
  for (int session = 0; session < 1000 && !HasFailure(); ++session) {
    end_a_session(&prng, {});
    ASSERT_EQ(cards::counts(0).lost_buffers + cards::counts(1).lost_buffers, 0u) << session;
    ASSERT_EQ(queue_pairs(), 0u) << "the card's report ends the drain, not the timeout";
  }
  expect_all_buffers(1000);
}

TEST_F(SimulatedCardsTest, queue_pairs_end_also_on_a_card_that_reports_no_last_receive) {
  start(on_cards({0}), on_cards({1}));
  Prng prng(2);
  for (int session = 0; session < 20; ++session)
    end_a_session(&prng, {.reports_no_last_receive = true});
  EXPECT_GT(queue_pairs(), 0u);
  EXPECT_TRUE(turn_until([] { return queue_pairs() == 0; }));
  expect_all_buffers(20);
}

TEST_F(SimulatedCardsTest, each_of_eight_ranks_gets_the_port_of_its_rail_in_any_order) {
  std::deque<RdmaNode> ranks;
  for (size_t card = 0; card < 8; ++card) ranks.emplace_back(&clock).start(on_cards({card}));
  Prng prng(3);
  for (int start = 0; start < 3; ++start) {
    b.start(on_cards({}));
    for (int session = 0; session < 64; ++session) {
      const size_t rank = prng.below(8);
      EXPECT_EQ(port_for(&ranks[rank], session), rank);
    }
    b.close();
  }
}

TEST_F(SimulatedCardsTest, a_path_that_lost_an_immediate_gets_its_share_when_it_is_back) {
  constexpr uint64_t kPiece = 4 * kKiB;
  std::vector<std::byte> from(kPiece), into(kPiece);
  start(on_cards({0, 1}), on_cards({2, 3}));
  connect(1);
  ASSERT_TRUE(prepared(&a, from).ok() && prepared(&b, into).ok());
  const auto paths_are = [&](uint64_t up) {
    return turn_until([&] {
      return a.rdma->metrics().paths_up.get() == up && b.rdma->metrics().paths_up.get() == up;
    });
  };
  const auto write = [&](size_t count) {
    std::vector<CountingOp> ops(count);
    const RemoteSpan target{b.side.regions.begin()->first, 0, kPiece};
    for (CountingOp& op : ops)
      ASSERT_TRUE(a.side.write(1, target, {from.data(), kPiece}, &op).ok());
    ASSERT_TRUE(turn_until([&] { return std::ranges::count(ops, 0, &CountingOp::runs) == 0; }));
    turn_a_few_times();
  };
  ASSERT_TRUE(paths_are(2));
  cards::set(3, {.holds_receives = true});
  write(2);
  write(1);  // its request says that the others have finished
  ASSERT_EQ(b.side.writes[1], 2);
  cards::set(3, {.down = true, .holds_receives = true});
  ASSERT_TRUE(paths_are(1));
  ASSERT_EQ(b.side.writes[1], 3);
  cards::set(3, {});
  ASSERT_TRUE(paths_are(2));
  const uint64_t before = cards::counts(3).bytes;
  write(16);
  EXPECT_EQ(cards::counts(3).bytes - before, 8 * kPiece);
}
}  // namespace
}  // namespace terrace
