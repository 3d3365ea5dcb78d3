#include "cluster/membership.h"

#include <gtest/gtest.h>

#include <random>

namespace terrace {
namespace {
constexpr Nanos kMembershipStep = milliseconds(250);

/// A controller, its store, and nodes that send a heartbeat per second, each in its own phase.
class MembershipTest : public testing::Test {
 protected:
  struct Node {
    NodeHeartbeat beat;
    bool reaches = true;
    ClusterView view;
  };

  void start(size_t count) {
    lead();
    for (size_t i = 0; i < count; ++i) nodes.push_back(node_named("n" + std::to_string(i)));
    run(seconds(4));
  }
  Node node_named(const std::string& name) {
    Node node;
    node.beat.boot_id = ++boots;
    node.beat.member = {name, "host" + std::to_string(boots) + ":7410", 1, "", "", NodeState::up};
    return node;
  }
  void lead() { membership = std::make_unique<Membership>(options, stored, now); }
  void restart(size_t i) {
    nodes[i].beat.boot_id = ++boots;
    nodes[i].beat.member.state = NodeState::up;
    nodes[i].view = {};
  }
  Status send(Node* node) {
    node->beat.cluster_epoch = node->view.epoch;
    TERRACE_ASSIGN_OR_RETURN(const bool newer, membership->heartbeat(node->beat, now));
    if (!newer) return ok_status();
    EXPECT_GT(view().epoch, node->view.epoch);
    node->view = view();
    const ClusterMember* const self = view().find(node->beat.member.name);
    node->beat.member.state = self == nullptr ? NodeState::up : self->state;
    return ok_status();
  }
  void tick() {
    std::optional<MembershipRecord> next = membership->tick(now);
    if (!next) return;
    EXPECT_TRUE(next->view.epoch > view().epoch || next->view == view());
    if (store_writes) stored = *next;
    if (!store_answers || !store_writes) return;
    for (const ClusterMember& member : next->view.members) ++shown[member.state];
    membership->publish(*std::move(next));
  }
  void run(Nanos time) {
    for (const Nanos end = now + time; now < end;) {
      now += kMembershipStep;
      for (size_t i = static_cast<size_t>(now / kMembershipStep) % 4; i < nodes.size(); i += 4) {
        if (nodes[i].reaches) (void)send(&nodes[i]);
      }
      tick();
    }
  }
  void order(size_t i, NodeState state) {
    ASSERT_TRUE(membership->set_state(nodes[i].beat.member.name, state, now).ok());
    tick();
  }
  void reach(size_t first, size_t end, bool reaches) {
    for (size_t i = first; i < end; ++i) nodes[i].reaches = reaches;
  }
  const ClusterView& view() const { return membership->view(); }
  /// The first letter of each member's state.
  std::string states() const {
    std::string letters;
    for (const ClusterMember& member : view().members) letters += name_of(member.state)[0];
    return letters;
  }
  void random_fault(std::mt19937_64* random);

  MembershipOptions options{.gone_after = seconds(30), .forget_after = seconds(60)};
  Nanos now = seconds(1000);
  uint64_t boots = 0;
  std::vector<Node> nodes;
  MembershipRecord stored;
  bool store_writes = true;
  bool store_answers = true;
  std::map<NodeState, int> shown;  // members in all published views
  std::unique_ptr<Membership> membership;
};

TEST_F(MembershipTest, ALostNodeMustConfirmPurgesUntilItIsRemoved) {
  start(3);
  nodes[1].reaches = false;
  run(seconds(120));
  lead();
  EXPECT_EQ(states(), "uu");
  EXPECT_EQ(membership->holders().size(), 3U);
  order(1, NodeState::gone);
  lead();
  EXPECT_EQ(membership->holders().size(), 2U);
}

TEST_F(MembershipTest, ARemovedNodeReturnsOnlyWithAllPurges) {
  start(3);
  order(1, NodeState::gone);
  restart(1);
  nodes[0].beat.lacks_purges = nodes[1].beat.lacks_purges = true;
  run(seconds(5));
  EXPECT_EQ(states(), "ugu");
  nodes[1].beat.lacks_purges = false;
  run(seconds(2));
  EXPECT_EQ(states(), "uuu");
}

TEST_F(MembershipTest, ASilentNodeBecomesSuspectThenGoneAndIsForgotten) {
  start(3);
  EXPECT_EQ(view().epoch, 1U);
  nodes[1].reaches = false;
  run(seconds(2));
  EXPECT_EQ(states(), "uuu");
  run(seconds(1));
  EXPECT_EQ(states(), "usu");
  run(seconds(25));
  EXPECT_EQ(states(), "usu");
  run(seconds(3));
  EXPECT_EQ(states(), "ugu");
  run(seconds(60));
  EXPECT_EQ(states(), "uu");
  nodes[1].reaches = true;
  run(seconds(4));
  EXPECT_EQ(states(), "uuu");
  EXPECT_EQ(view().epoch, 5U);
  for (const Node& node : nodes) EXPECT_EQ(node.view, view());
}

TEST_F(MembershipTest, OrdersOutliveTheControllerAndEndWithTheProcess) {
  start(3);
  order(0, NodeState::draining);
  order(1, NodeState::gone);
  EXPECT_EQ(states(), "dgu");
  nodes[0].reaches = false;
  run(seconds(4));
  EXPECT_EQ(states(), "sgu");
  lead();
  nodes[0].reaches = true;
  run(seconds(200));
  EXPECT_EQ(states(), "dgu");
  Node late = nodes[0];
  restart(0);
  restart(1);
  run(seconds(1));
  EXPECT_EQ(states(), "uuu");
  order(0, NodeState::draining);
  EXPECT_TRUE(send(&late).ok());
  run(seconds(1));
  EXPECT_EQ(states(), "duu");
  order(0, NodeState::up);
  EXPECT_EQ(states(), "uuu");
  EXPECT_EQ(membership->set_state("n9", NodeState::gone, now).code(), StatusCode::kNotFound);
  EXPECT_EQ(membership->set_state("n0", NodeState::suspect, now).code(),
            StatusCode::kInvalidArgument);
}

TEST_F(MembershipTest, AQuickRestartMakesAnEpochOnlyIfSomethingChanged) {
  start(2);
  restart(0);
  run(seconds(2));
  EXPECT_EQ(view().epoch, 1U);
  EXPECT_EQ(stored.processes[0].boot_id, nodes[0].beat.boot_id);
  nodes[0].beat.member.weight = 5;
  run(seconds(2));
  EXPECT_EQ(view().epoch, 2U);
  EXPECT_EQ(view().members[0].weight, 5);
}

TEST_F(MembershipTest, ANameBelongsToItsLiveHolder) {
  start(2);
  Node twin = node_named("n0");
  lead();  // a new leader has not heard the holder yet
  const Status refused = send(&twin);
  EXPECT_EQ(refused.code(), StatusCode::kAlreadyExists);
  for (const char* part : {"host1:7410", "host3:7410", "\"n0\"", "node_id"}) {
    EXPECT_NE(refused.message().find(part), std::string::npos) << refused.message();
  }
  nodes.push_back(twin);
  run(seconds(10));
  EXPECT_EQ(view().epoch, 1U);
  nodes[0].reaches = false;
  run(seconds(5));
  EXPECT_EQ(states(), "uu");
  EXPECT_EQ(view().members[0].endpoint, "host3:7410");
  EXPECT_EQ(send(nodes.data()).code(), StatusCode::kAlreadyExists);
}

TEST_F(MembershipTest, ARenamedNodeLeavesNoSecondMemberAtItsEndpoint) {
  start(3);
  restart(0);
  nodes[0].beat.member.name = "renamed";
  run(seconds(4));
  EXPECT_EQ(states(), "guuu");
}

TEST_F(MembershipTest, AFullClusterTakesANodeOnlyInPlaceOfAGoneOne) {
  lead();
  for (uint32_t i = 0; i < kClusterNodesMax; ++i) {
    nodes.push_back(node_named("n" + std::to_string(i)));
    ASSERT_TRUE(send(&nodes.back()).ok());
  }
  Node extra = node_named("extra");
  const Status refused = send(&extra);
  EXPECT_EQ(refused.code(), StatusCode::kResourceExhausted);
  EXPECT_NE(refused.message().find("4096"), std::string::npos);
  for (Node& node : nodes) node.reaches = false;
  run(seconds(4));
  order(7, NodeState::gone);
  EXPECT_TRUE(send(&extra).ok());
}

TEST_F(MembershipTest, AControllerWithoutItsDataContinuesTheEpochsAndDropsNobody) {
  options.first_view_after = Nanos(0);
  start(8);
  order(2, NodeState::draining);
  run(seconds(1));
  const uint64_t epoch = view().epoch;
  stored = {};
  lead();
  shown.clear();
  run(seconds(5));
  EXPECT_EQ(view().epoch, epoch + 1);
  EXPECT_EQ(states(), "uuduuuuu");
  EXPECT_EQ(shown[NodeState::up], 7);
  nodes[0].view.epoch = UINT64_MAX;
  EXPECT_EQ(send(nodes.data()).code(), StatusCode::kInvalidArgument);
}

TEST_F(MembershipTest, APausedOrNewOrCutOffControllerSuspectsNobody) {
  start(5);
  now += seconds(500);
  tick();
  run(seconds(10));
  reach(0, 5, false);
  run(seconds(700));
  EXPECT_TRUE(membership->cut_off());
  lead();
  run(seconds(20));
  reach(0, 2, true);
  run(seconds(100));
  EXPECT_TRUE(membership->cut_off());
  reach(2, 3, true);
  run(seconds(5));
  reach(3, 5, true);
  run(seconds(10));
  EXPECT_FALSE(membership->cut_off());
  EXPECT_EQ(view().epoch, 1U);
}

TEST_F(MembershipTest, AMajorityThatStaysSilentBecomesSuspectInTheEnd) {
  start(3);
  reach(1, 3, false);
  run(seconds(600));
  EXPECT_EQ(states(), "uuu");
  run(seconds(5));
  EXPECT_EQ(states(), "uss");
}

TEST_F(MembershipTest, AFlappingNodeMakesFewEpochs) {
  start(3);
  for (int i = 0; i < 200; ++i) {
    nodes[0].reaches = i % 2 == 1;
    run(seconds(5));
  }
  EXPECT_EQ(view().epoch, 8U);
  EXPECT_EQ(states(), "suu");
  run(seconds(8));
  EXPECT_EQ(states(), "uuu");
  for (int i = 0; i < 1000; ++i) {
    nodes[1].beat.member.weight += 1;
    run(seconds(1));
  }
  EXPECT_LE(view().epoch, 9U + 11U);
  EXPECT_EQ(states(), "uuu");
}

TEST_F(MembershipTest, OnlyAStoredViewIsSentAndNoEpochHasTwoContents) {
  start(3);
  store_answers = false;
  order(0, NodeState::draining);
  const uint64_t in_doubt = stored.view.epoch;
  order(0, NodeState::up);
  run(seconds(2));
  EXPECT_EQ(nodes[1].view.epoch, 1U);
  store_answers = true;
  run(seconds(2));
  EXPECT_GT(nodes[1].view.epoch, in_doubt);
  EXPECT_EQ(stored.view, view());
}

TEST_F(MembershipTest, PricesCopiesForTheFailureDomains) {
  start(4);
  for (size_t i = 0; i < 4; ++i) {
    nodes[i].beat.load.capacity_bytes = 1 << 30;
    nodes[i].beat.member.failure_domain = i < 2 ? "rack" : "";
  }
  run(seconds(2));
  EXPECT_EQ(view().copy_rates, (std::vector<double>{0.25, 0.5}));
  const uint64_t epoch = view().epoch;
  lead();
  run(seconds(100));
  EXPECT_EQ(view().epoch, epoch);
  for (Node& node : nodes) node.beat.load.bytes_by_rate[10] = 1 << 28;
  run(seconds(31));
  EXPECT_EQ(view().copy_rates, (std::vector<double>{0.5, 1}));
}

void MembershipTest::random_fault(std::mt19937_64* random) {
  const size_t i = (*random)() % nodes.size();
  const uint64_t kind = (*random)() % 12;
  const NodeState state = kind == 4 ? NodeState::draining : NodeState::gone;
  if (kind < 3) nodes[i].reaches = !nodes[i].reaches;
  if (kind == 3) restart(i);
  if (kind == 4 || kind == 5) (void)membership->set_state(nodes[i].beat.member.name, state, now);
  if (kind == 6) nodes[i].beat.member.weight += 1;
  if (kind == 7) store_writes = !store_writes;
  if (kind == 8) store_answers = !store_answers;
  if (kind == 9) now += seconds((*random)() % 100);
  if (kind == 10 && (*random)() % 2 == 0) stored = {};
  if (kind >= 10) lead();
}

TEST_F(MembershipTest, AllNodesAgreeAfterRandomFaults) {
  for (uint64_t seed = 1; seed <= 20; ++seed) {
    SCOPED_TRACE(seed);
    std::mt19937_64 random(seed);
    nodes.clear();
    stored = {};
    start(2 + seed % 5);
    for (int fault = 0; fault < 60; ++fault) {
      random_fault(&random);
      run(kMembershipStep * static_cast<int>(random() % 24));
    }
    store_writes = store_answers = true;
    reach(0, nodes.size(), true);
    run(seconds(12));
    for (size_t i = 0; i < nodes.size(); ++i) order(i, NodeState::up);
    run(seconds(3));
    ASSERT_EQ(states(), std::string(nodes.size(), 'u'));
    for (size_t i = 0; i < nodes.size(); ++i) {
      EXPECT_EQ(nodes[i].view, stored.view);
      EXPECT_EQ(view().members[i], nodes[i].beat.member);
    }
  }
}
}  // namespace
}  // namespace terrace
