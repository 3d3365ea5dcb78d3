// Goal: a session pairs ports by their subnets, skips the pairs that fail, and takes them back when
// they work. The options of the network reach the queue pairs. Method: virtual cables with a subnet
// each, which the test creates, unroutes, cuts and repairs. Needs root, RDMA, and the routing rules
// of a virtual machine with two or more devices.
#include <algorithm>
#include <atomic>
#include <cerrno>
#include <cstdlib>
#include <fstream>

#include "base/limits.h"
#include "tests/rdma/rdma_fixture.h"

namespace terrace {
namespace {

/// Cable N joins the ports aN, 10.N.0.1/24, and bN, 10.N.0.2/24. The rules send the packets over
/// the cable, although both addresses are local.
constexpr char kCableCommands[] = R"(set -e
end() {
  ip link set $1$n up
  ip neigh replace 10.$n.0.$4 dev $1$n nud permanent lladdr $(cat /sys/class/net/$3$n/address)
  ip route replace 10.$n.0.$4 dev $1$n src 10.$n.0.$2 table 2$n$2
}
up() { end a 1 b 2; end b 2 a 1; }
port() {
  ip addr add 10.$n.0.$2/24 dev $1$n
  echo 1 >/proc/sys/net/ipv4/conf/$1$n/accept_local
  echo 0 >/proc/sys/net/ipv4/conf/$1$n/rp_filter
  ip rule add pref 11 iif lo from 10.$n.0.$2 to 10.$n.0.$3 lookup 2$n$2
  rdma link add $1$n type rxe netdev $1$n
}
add() { ip link add a$n type veth peer name b$n; port a 1 2; port b 2 1; up; }
remove() {
  for side in a b; do rdma link del $side$n; ip rule del pref 11; done
  ip link del a$n
}
cut() { ip link set b$n down; }
unroute() {
  ip rule add pref 5 to 10.$n.0.0/24 unreachable
  ip neigh del 10.$n.0.2 dev a$n
  ip neigh del 10.$n.0.1 dev b$n
}
route() { ip rule del pref 5; up; }
mute() { tc qdisc add dev a$n root netem loss 100%; tc qdisc add dev b$n root netem loss 100%; }
unmute() { tc qdisc del dev a$n root; tc qdisc del dev b$n root; }
)";

void cable(int number, const std::string& command) {
  const std::string script = "n=" + std::to_string(number) + "\n" + kCableCommands + command;
  ASSERT_EQ(std::system(script.c_str()), 0) << command;
}

class RdmaCablesTest : public RdmaFixture {
 protected:
  static void SetUpTestSuite() {
    has_cables = rdma_devices().size() >= 2;
    if (has_cables) cable(1, "add; n=2; add");
  }
  static void TearDownTestSuite() {
    if (has_cables) cable(1, "remove; n=2; remove");
  }
  void SetUp() override {
    if (!has_cables) GTEST_SKIP() << "needs 2 devices, 1 links";
    for (RdmaOptions* options : {&of_a, &of_b}) {
      options->path_retry_interval = milliseconds(100);
      options->dead_peer_timeout = milliseconds(1000);
    }
    of_a.devices = {"a1", "a2"};
    of_b.devices = {"b2", "b1"};
  }
  const RdmaMetrics& client() const { return a.rdma->metrics(); }
  const RdmaMetrics& node() const { return b.rdma->metrics(); }
  bool both_have(uint64_t up) {
    return turn_until([&] { return client().paths_up.get() == up && node().paths_up.get() == up; },
                      seconds(8));
  }
  /// The node's answer to the client's offer, with `change` applied to the offer.
  RdmaEndpoint connect_with(const std::function<void(RdmaEndpoint*)>& change, CountingOp* op) {
    const auto asked = a.rdma->open(secret_of(++secrets));
    RdmaEndpoint offer = *decode_rdma_endpoint(asked->endpoint);
    change(&offer);
    const auto answered = b.rdma->accept(secret_of(secrets), encode(offer));
    TERRACE_CHECK(answered.ok());
    EXPECT_TRUE(
        a.rdma->establish(asked->peer, answered->endpoint, clock.now() + seconds(5), op).ok());
    EXPECT_TRUE(turn_until([&] { return op->runs == 1; }));
    a.side.peer = asked->peer;
    return *decode_rdma_endpoint(answered->endpoint);
  }
  static uint64_t sent_over(int number) {
    uint64_t bytes = 0;
    std::ifstream("/sys/class/net/a" + std::to_string(number) + "/statistics/tx_bytes") >> bytes;
    return bytes;
  }
  /// Writes 1 MiB and compares it. Returns the cables that carried a quarter of it or more.
  std::string cables_used() {
    constexpr size_t kPiece = 64 * kKiB;
    Prng(static_cast<uint64_t>(++secrets)).fill(from);
    if (region == RegionId{}) region = *b.side.register_region(into);
    const uint64_t before[] = {sent_over(1), sent_over(2)};
    const uint64_t landed = node().bytes_in.get() + from.size();
    std::vector<CountingOp> ops(from.size() / kPiece);
    for (size_t i = 0; i < ops.size(); ++i) {
      EXPECT_TRUE(
          a.side.write(i, {region, i * kPiece, kPiece}, {&from[i * kPiece], kPiece}, &ops[i]).ok());
    }
    const auto over = [](const CountingOp& op) { return op.runs == 1; };
    EXPECT_TRUE(turn_until(
        [&] { return std::ranges::all_of(ops, over) && node().bytes_in.get() == landed; }));
    EXPECT_TRUE(from == into);
    EXPECT_EQ(a.side.closes + b.side.closes, 0);
    std::string used;
    for (const int number : {1, 2}) {
      if (sent_over(number) - before[number - 1] >= from.size() / 4) used += std::to_string(number);
    }
    return used;
  }
  /// Data flows while the path comes back.
  void expect_restored(uint64_t times) {
    const Nanos end = clock.now() + seconds(8);
    while (node().paths_up.get() < 2 && clock.now() < end && !HasFailure()) cables_used();
    ASSERT_TRUE(both_have(2));
    EXPECT_EQ(cables_used(), "12");
    for (const RdmaMetrics* side : {&client(), &node()}) {
      EXPECT_EQ(side->paths_restored.get(), times);
      EXPECT_EQ(side->paths_down.get(), 0u);
    }
  }
  void TearDown() override {
    a.close();  // before the memory goes
    b.close();
  }

  static inline bool has_cables = false;
  RdmaOptions of_a;
  RdmaOptions of_b;
  int secrets = 10;
  std::vector<std::byte> from = std::vector<std::byte>(kMiB);
  std::vector<std::byte> into = std::vector<std::byte>(kMiB);
  RegionId region{};
};

TEST_F(RdmaCablesTest, ports_in_different_orders_are_paired_by_subnet) {
  start(of_a, of_b);
  connect(1);
  ASSERT_TRUE(both_have(2));
  EXPECT_EQ(cables_used(), "12");
  EXPECT_EQ(client().paths_skipped.get() + node().paths_skipped.get(), 0u);
  EXPECT_NE(a.rdma->ports()[0].text.find("RoCE 10.1.0.1/24"), std::string::npos)
      << a.rdma->ports()[0].text;
}

TEST_F(RdmaCablesTest, a_port_without_a_partner_is_no_failure) {
  of_b.devices = {"b2"};
  start(of_a, of_b);
  connect(1);
  EXPECT_EQ(cables_used(), "2");
  EXPECT_EQ(client().paths_skipped.get() + client().paths_down.get(), 0u);
}

TEST_F(RdmaCablesTest, an_unroutable_port_is_skipped_until_it_has_a_route) {
  cable(1, "unroute");
  start(of_a, of_b);
  connect(1);
  EXPECT_EQ(client().paths_down.get(), 1u);
  EXPECT_EQ(node().paths_down.get(), 1u);
  EXPECT_EQ(cables_used(), "2");
  EXPECT_TRUE(turn_until([&] { return client().paths_skipped.get() >= 2; })) << "it retries";
  cable(1, "route");
  expect_restored(1);
}

TEST_F(RdmaCablesTest, a_route_that_only_the_client_lacks_is_skipped_too) {
  start(of_a, of_b);
  const auto asked = a.rdma->open(secret_of(1));
  const auto answered = b.rdma->accept(secret_of(1), asked->endpoint);
  RdmaRoutes routes = *a.rdma->resolve_routes(*asked, answered->endpoint);
  routes[0].status = StatusCode::kUnavailable;
  CountingOp op;
  ASSERT_TRUE(
      a.rdma->establish(asked->peer, answered->endpoint, clock.now() + seconds(5), &op, routes)
          .ok());
  ASSERT_TRUE(turn_until([&] { return op.runs == 1; }));
  a.side.peer = asked->peer;
  expect_restored(1);
  EXPECT_EQ(node().paths_skipped.get(), 1u);
}

TEST_F(RdmaCablesTest, without_a_working_pair_the_error_lists_the_ports) {
  cable(1, "unroute");
  of_a.devices = {"a1"};
  of_b.devices = {"b1"};
  start(of_a, of_b);
  const auto asked = a.rdma->open(secret_of(1));
  const Status refused = b.rdma->pair_ports(asked->endpoint).status();
  cable(1, "route");
  EXPECT_EQ(refused.code(), StatusCode::kUnavailable);
  for (const char* part :
       {"no route from b1", "b1 (RoCE 10.1.0.2/24)", "(RoCE 10.1.0.1)", "rdma_devices"}) {
    EXPECT_NE(refused.message().find(part), std::string::npos) << refused.message();
  }
}

TEST_F(RdmaCablesTest, a_first_pair_that_drops_packets_delays_nothing) {
  cable(1, "mute");
  start(of_a, of_b);
  connect(1);
  EXPECT_EQ(cables_used(), "2");
  for (const RdmaMetrics* side : {&client(), &node()}) {
    EXPECT_EQ(side->frames_again.get() + side->lane_resets.get(), 0u);
  }
  EXPECT_TRUE(turn_until([&] { return client().paths_skipped.get() >= 1; }));
  cable(1, "unmute");
  expect_restored(1);
}

TEST_F(RdmaCablesTest, the_next_session_avoids_a_pair_that_was_silent) {
  of_a.devices = {"a1"};
  of_b.devices = {"b1", "a1"};  // a port reaches itself without the cable
  of_b.handshake_timeout = milliseconds(300);
  cable(1, "mute");
  start(of_a, of_b);
  const auto as_earlier_client = [](RdmaEndpoint* offer) { offer->skips_paths = false; };
  CountingOp first;
  EXPECT_EQ(connect_with(as_earlier_client, &first).paths[0].gid[15], 2);
  EXPECT_FALSE(first.result.ok());
  EXPECT_TRUE(turn_until([&] { return node().peers.get() == 0; }));
  CountingOp second;
  EXPECT_EQ(connect_with(as_earlier_client, &second).paths[0].gid[15], 1);
  EXPECT_TRUE(second.result.ok()) << second.result.to_string();
  cable(1, "unmute");
}

TEST_F(RdmaCablesTest, a_cut_cable_comes_back_each_time) {
  start(of_a, of_b);
  connect(1);
  uint64_t cuts = 0;
  for (const int number : {1, 2, 1}) {
    ASSERT_TRUE(both_have(2));
    cable(number, "cut");
    EXPECT_EQ(cables_used(), number == 1 ? "2" : "1");
    EXPECT_TRUE(both_have(1));
    EXPECT_EQ(client().path_failures.get(), ++cuts);
    cable(number, "up");
    expect_restored(cuts);
  }
}

TEST_F(RdmaCablesTest, a_named_port_that_is_down_at_the_start_joins_later) {
  cable(1, "cut; ip link set a1 down");
  start(of_a, of_b);
  EXPECT_FALSE(a.rdma->ports()[0].active);
  connect(1);
  EXPECT_EQ(client().paths_down.get(), 1u);
  EXPECT_EQ(cables_used(), "2");
  cable(1, "up");
  expect_restored(1);
}

TEST_F(RdmaCablesTest, an_earlier_client_gets_only_whole_paths_and_no_new_records) {
  cable(2, "unroute");
  start(of_a, of_b);
  CountingOp op;
  const RdmaEndpoint answer = connect_with([](auto* offer) { offer->skips_paths = false; }, &op);
  cable(2, "route");
  ASSERT_TRUE(op.result.ok()) << op.result.to_string();
  EXPECT_FALSE(answer.skips_paths);
  ASSERT_EQ(answer.paths.size(), 1u);
  EXPECT_EQ(answer.paths[0].state, RdmaPathState::offered);
  EXPECT_EQ(cables_used(), "1");
}

TEST_F(RdmaCablesTest, an_earlier_node_is_offered_no_path_again) {
  start(of_a, of_b);
  CountingOp op;
  connect_with([](auto* offer) { offer->skips_paths = false; }, &op);
  ASSERT_TRUE(both_have(2));
  cable(1, "cut");
  EXPECT_TRUE(both_have(1));
  cable(1, "up");
  EXPECT_FALSE(turn_until([&] { return a.side.closes + b.side.closes > 0; }, milliseconds(400)));
  EXPECT_EQ(cables_used(), "2");
  EXPECT_EQ(client().paths_down.get(), 1u);
}

TEST_F(RdmaCablesTest, a_spare_port_serves_only_without_another_and_is_counted) {
  start(of_a, of_b);
  const auto first_is_spare = [](RdmaEndpoint* offer) { offer->paths[0].spare = true; };
  CountingOp first;
  connect_with(first_is_spare, &first);
  EXPECT_EQ(cables_used(), "2");
  EXPECT_EQ(node().spare_paths.get(), 0u);
  cable(2, "unroute");
  CountingOp second;
  connect_with(first_is_spare, &second);
  EXPECT_EQ(cables_used(), "1");
  EXPECT_EQ(node().spare_paths.get(), 1u);
  cable(2, "route");
  ASSERT_TRUE(turn_until([&] { return node().paths_restored.get() == 1; }));
  EXPECT_EQ(cables_used(), "2");
}

TEST_F(RdmaCablesTest, more_peers_than_receive_buffers_lose_no_message) {
  constexpr size_t kPeers = 12;
  constexpr size_t kMessages = 30;  // of one frame each
  of_a.devices = {"a1"};
  of_b.devices = {"b1"};
  of_b.receive_buffers_max = 64;
  start(of_a, of_b);
  std::vector<PeerId> peers;
  for (size_t i = 0; i < kPeers; ++i) peers.push_back(connect(static_cast<int>(i)));
  EXPECT_EQ(node().receive_buffers.get(), 80u) << "64, in chunks of 40";
  for (size_t i = 0; i < kPeers * kMessages; ++i) {
    ASSERT_TRUE(a.rdma->send_message(peers[i % kPeers], {.body = {from.data(), 8000}}).ok());
  }
  // The node takes nothing for longer than a limited number of retries would wait.
  for (const Nanos end = clock.now() + milliseconds(400); clock.now() < end;) a.turn();
  EXPECT_TRUE(turn_until([&] { return b.side.messages.size() == kPeers * kMessages; }));
  EXPECT_EQ(client().path_failures.get() + node().path_failures.get(), 0u);
}

/// Functions of the library that record their arguments. The threads of registrations call them
/// too.
struct VerbsSpy {
  VerbsSpy() {
    real = verbs();
    verbs().modify_qp = [](ibv_qp* qp, ibv_qp_attr* given, int mask) {
      if ((mask & IBV_QP_AV) != 0) route = *given;
      return real.modify_qp(qp, given, mask);
    };
    verbs().reg_mr = [](ibv_pd* domain, void* memory, size_t bytes, int access) -> ibv_mr* {
      const bool is_relaxed = (access & IBV_ACCESS_RELAXED_ORDERING) != 0;
      errno = EINVAL;
      if (is_relaxed && refuses_relaxed) return nullptr;
      if (bytes == kMiB) ++(is_relaxed ? relaxed : strict);
      return real.reg_mr(domain, memory, bytes, access);
    };
    relaxed = strict = 0;
    refuses_relaxed = false;
  }
  ~VerbsSpy() { verbs() = real; }
  static inline Verbs real;
  static inline ibv_qp_attr route{};
  static inline std::atomic<int> relaxed, strict;  // registrations of 1 MiB
  static inline bool refuses_relaxed = false;
};

TEST_F(RdmaCablesTest, the_options_of_the_network_reach_the_card) {
  const VerbsSpy spy;
  of_a.traffic_class = 106;
  of_a.service_level = 3;
  of_a.mtu = 512;
  start(of_a, of_b);
  connect(1);
  EXPECT_EQ(spy.route.ah_attr.grh.traffic_class, 106);
  EXPECT_EQ(spy.route.ah_attr.sl, 3);
  EXPECT_EQ(spy.route.path_mtu, IBV_MTU_512);
  ASSERT_TRUE(both_have(2));
  EXPECT_EQ(cables_used(), "12");
  EXPECT_EQ(spy.strict, 0);
  EXPECT_GE(spy.relaxed, 2);
  EXPECT_EQ(node().strict_ports.get(), 0u);
  of_a.partition_index = 9999;
  EXPECT_NE(RdmaTransport::survey(of_a).status().message().find("rdma_partition_index=9999"),
            std::string::npos);
}

TEST_F(RdmaCablesTest, a_card_that_refuses_relaxed_ordering_works_and_is_counted) {
  const VerbsSpy spy;
  spy.refuses_relaxed = true;
  start(of_a, of_b);
  connect(1);
  ASSERT_TRUE(both_have(2));
  EXPECT_EQ(cables_used(), "12");
  EXPECT_GE(spy.strict, 2);
  EXPECT_EQ(node().strict_ports.get(), 2u);
  EXPECT_TRUE(b.rdma->ports()[0].strict);
}
}  // namespace
}  // namespace terrace
