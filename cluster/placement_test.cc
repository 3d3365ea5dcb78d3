#include "cluster/placement.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <map>

#include "base/rendezvous.h"
#include "cluster/test_cluster.h"

namespace terrace::testing {
namespace {

std::vector<uint32_t> ranked(Candidates nodes, const ChunkKey& key, size_t count) {
  return rank_nodes(nodes, key, count, [](const Candidate& node) { return node.reachable; });
}

TEST(PlacementTest, nodes_rank_as_in_released_clients_and_keep_their_order_when_one_leaves) {
  const std::vector<std::string> names = {"a:1", "b:1", "c:1", "d:1", "e:1", "f:1"};
  std::vector<Candidate> nodes;
  nodes.reserve(names.size());
  for (const std::string& name : names) nodes.push_back({node_id_of(name)});
  const Rendezvous released(names);
  for (const ChunkKey& key : prompt_of({}, 1, 300)) {
    std::vector<uint32_t> all = ranked(nodes, key, 100);
    ASSERT_EQ(all.size(), nodes.size());
    EXPECT_EQ(all[0], released.owner(key));
    nodes[3].reachable = false;
    std::erase(all, 3u);
    all.resize(2);
    EXPECT_EQ(ranked(nodes, key, 2), all);
    nodes[3].reachable = true;
  }
}

TEST(PlacementTest, new_conversations_spread_by_weight_also_behind_one_system_prompt) {
  for (const size_t system_blocks : {0u, 30u}) {
    TestCluster cluster(3);
    cluster.members[2].weight = 2;
    const PromptKeys system = prompt_of({}, 0, system_blocks);
    std::map<uint32_t, int> homes;
    for (uint64_t i = 1; i <= 600; ++i) ++homes[cluster.serve(prompt_of(system, i, 2))];
    EXPECT_NEAR(homes[0], 150, 35);
    EXPECT_NEAR(homes[1], 150, 35);
    EXPECT_NEAR(homes[2], 300, 35);
  }
}

TEST(PlacementTest, a_new_conversation_avoids_the_clearly_fuller_of_two_nodes) {
  TestCluster cluster(2);
  const PromptKeys keys = prompt_of({}, 1, 4);
  const uint32_t first = ranked(cluster.members, keys.back(), 1)[0];
  cluster.nodes[1 - first].facts.fill = 0.5;
  cluster.nodes[first].facts.fill = 0.51;
  EXPECT_EQ(cluster.plan(keys).home, first);
  cluster.nodes[first].facts.fill = 0.6;
  EXPECT_EQ(cluster.plan(keys).home, 1 - first);
}

TEST(PlacementTest, a_conversation_stays_on_its_node_without_copies) {
  for (const uint32_t nodes : {8u, 40u}) {
    TestCluster cluster(nodes);
    const PromptKeys system = prompt_of({}, 0, 5);
    for (uint64_t i = 1; i < 30; ++i) cluster.serve(prompt_of(system, i, 3));
    PromptKeys talk = prompt_of(system, 100, 3);
    const uint32_t home = cluster.serve(talk);
    for (uint64_t turn = 1; turn < 20; ++turn) {
      talk = prompt_of(talk, 100 + turn, 2);
      for (int again = 0; again < 10; ++again) EXPECT_TRUE(cluster.plan(talk).copies.empty());
      EXPECT_EQ(cluster.serve(talk), home);
    }
  }
}

TEST(PlacementTest, a_conversation_returns_to_the_node_that_has_evicted_it) {
  for (const uint32_t nodes : {8u, 40u}) {
    TestCluster cluster(nodes);
    for (KeysOfNode& node : cluster.nodes) node.facts.fill = 0.9;
    for (uint64_t i = 1; i < 20; ++i) {
      PromptKeys talk = prompt_of({}, i, 10);
      const uint32_t home = cluster.serve(talk);
      cluster.nodes[home].held.clear();
      talk.pop_back();
      EXPECT_EQ(cluster.serve(prompt_of(talk, 100 + i, 5)), home);
    }
  }
}

TEST(PlacementTest, prompts_spread_while_their_common_prefix_is_not_stored_yet) {
  for (const auto& [fill, own_blocks] : {std::pair{0.1, 1u}, {0.9, 8u}}) {
    TestCluster cluster(4);
    for (KeysOfNode& node : cluster.nodes) node.facts.fill = fill;
    std::map<uint32_t, int> homes;
    for (uint64_t i = 1; i <= 100; ++i) {
      const uint32_t home = cluster.serve(prompt_of(prompt_of({}, 0, 30), i, own_blocks));
      cluster.nodes[home].held.clear();
      EXPECT_LT(++homes[home], 40);
    }
  }
}

TEST(PlacementTest, a_conversation_that_visits_hosts_with_room_stays_with_its_holder) {
  for (const uint32_t nodes : {8u, 40u}) {
    TestCluster cluster(nodes);
    PromptKeys talk;
    for (uint32_t turn = 0; turn < 30; ++turn) {
      talk = prompt_of(talk, 100 + turn, 8);
      cluster.move_client(turn * 3 % nodes);
      EXPECT_EQ(cluster.serve(talk), 0u) << "turn " << turn;
    }
    for (uint32_t other = 1; other < nodes; ++other) EXPECT_TRUE(cluster.nodes[other].held.empty());
  }
}

TEST(PlacementTest, the_second_conversation_behind_a_short_prefix_begins_on_its_own_host) {
  TestCluster cluster(4);
  const PromptKeys system = prompt_of({}, 0, 2);
  for (const uint32_t host : {0u, 3u}) {
    cluster.move_client(host);
    EXPECT_EQ(cluster.serve(prompt_of(system, host + 1, 6)), host);
  }
}

TEST(PlacementTest, the_own_node_is_the_home_behind_a_shared_prefix_and_gets_that_prefix) {
  TestCluster cluster(4);
  const PromptKeys system = prompt_of({}, 0, 5);
  cluster.move_client(0);
  for (uint64_t i = 2; i < 6; ++i) cluster.serve(prompt_of(system, i, 3));
  const PromptKeys keys = prompt_of(system, 1, 3);
  cluster.move_client(3);
  const PromptPlan plan = cluster.plan(keys);
  EXPECT_EQ(plan.home, 3u);
  ASSERT_EQ(plan.copies.size(), 1u);
  EXPECT_EQ(plan.copies[0].to, 3u);
  EXPECT_EQ(plan.copies[0].blocks, 5u);
  ASSERT_EQ(plan.hints.size(), 1u);
  EXPECT_EQ(plan.hints[0].owner, 3u);
  EXPECT_EQ(choose_new_home(cluster.members, keys[0]), 3u);
  cluster.members[3].reachable = false;
  cluster.nodes[0].store(keys, 6, 7);
  EXPECT_EQ(cluster.plan(keys).home, 0u);
}

TEST(PlacementTest, a_new_conversation_leaves_a_full_host_only_for_a_clearly_cheaper_node) {
  TestCluster cluster(2);
  cluster.move_client(0);
  const auto home_beside = [&](const Pressure& own, std::optional<Pressure> other) {
    cluster.nodes[0].facts.pressure = own;
    cluster.nodes[1].facts.pressure = other;
    return cluster.plan(prompt_of({}, 1, 8)).home;
  };
  const Pressure full{false, 1, 1};
  EXPECT_EQ(home_beside({}, Pressure{}), 0u);
  EXPECT_EQ(home_beside(full, Pressure{}), 1u);
  EXPECT_EQ(home_beside(full, Pressure{false, 0.9, 1}), 0u);
  EXPECT_EQ(home_beside(full, Pressure{false, 0.5, 1}), 1u);
  EXPECT_EQ(home_beside(full, Pressure{false, 0.5, 20}), 0u) << "its victims are worth more";
  EXPECT_EQ(home_beside(full, Pressure{false, 1, 0.05}), 1u) << "its victims are worth less";
  EXPECT_EQ(home_beside(full, std::nullopt), 0u) << "a node of an older release";
}

TEST(PlacementTest, a_full_host_reads_a_conversation_at_its_home) {
  TestCluster cluster(4);
  const PromptKeys keys = prompt_of({}, 1, 8);
  cluster.nodes[0].store(keys, 0, 5);
  cluster.move_client(3);
  for (KeysOfNode& node : cluster.nodes) node.facts.pressure = Pressure{false, 1};
  EXPECT_EQ(cluster.plan(keys).home, 0u);
  EXPECT_TRUE(cluster.plan(keys).copies.empty());
}

TEST(PlacementTest, a_holder_that_delivers_comes_before_one_that_was_late) {
  TestCluster cluster(2);
  const PromptKeys keys = prompt_of({}, 1, 8);
  for (KeysOfNode& node : cluster.nodes) node.store(keys, 0, 5);
  for (const uint32_t late : {0u, 1u}) {
    cluster.nodes[late].facts.link = LinkHealth::doubtful;
    cluster.nodes[1 - late].facts.link = LinkHealth::good;
    const PromptSearch search = cluster.search(keys);
    EXPECT_EQ(search.answers()[reading_order(cluster.members, search.answers())[0]].node, 1 - late);
    EXPECT_EQ(cluster.plan(keys).home, 1 - late);
  }
}

TEST(PlacementTest, a_drain_fills_free_space_first) {
  const std::vector<DrainTarget> targets = {{1, 0}, {1, 30}, {2, 10}};
  EXPECT_EQ(drain_shares(targets, 20), (std::vector<double>{0, 15, 5}));
  EXPECT_EQ(drain_shares(targets, 80), (std::vector<double>{10, 40, 30}));
}

TEST(PlacementTest, a_conversation_leaves_a_node_that_takes_no_puts) {
  TestCluster cluster(2);
  const PromptKeys keys = prompt_of({}, 1, 8);
  cluster.nodes[0].store(keys, 0, 5);
  cluster.members[0].takes_puts = false;
  const PromptPlan plan = cluster.plan(keys);
  EXPECT_EQ(plan.home, 1u);
  EXPECT_EQ(plan.copies.size(), 1u);
  cluster.members[1].reachable = false;
  EXPECT_EQ(cluster.plan(keys).home, std::nullopt);
  EXPECT_EQ(choose_new_home(cluster.members, keys[0]), std::nullopt);
}

/// Node 1 drains, and has handed the whole prompt to node 2, with the hints of a hand-over.
TestCluster drained_cluster(uint32_t nodes, const PromptKeys& keys) {
  TestCluster cluster(nodes);
  cluster.members[1].takes_puts = false;
  cluster.nodes[1].store(keys);
  cluster.nodes[2].store(keys);
  for (const uint32_t position : anchors_of(keys.size())) {
    for (const uint32_t owner : hint_owners(cluster.members, keys[position])) {
      cluster.nodes[owner].index.add_hint(ChunkKeyHash()(keys[position]), cluster.members[2].id);
    }
  }
  return cluster;
}

TEST(PlacementTest, a_repeated_prompt_of_a_draining_node_gets_no_second_copy) {
  constexpr uint32_t kKeys = 8;
  for (const uint32_t nodes : {4u, 96u}) {
    for (uint32_t talk = 0; talk < 20; ++talk) {
      SCOPED_TRACE(std::to_string(nodes) + " nodes, prompt " + std::to_string(talk));
      const PromptKeys keys = prompt_of({}, talk, kKeys);
      TestCluster cluster = drained_cluster(nodes, keys);
      const NodeId draining = cluster.members[1].id;
      const PromptPlan remembered = cluster.plan(keys, {.earlier = EarlierTurn{draining, kKeys}});
      const PromptPlan expected = cluster.plan(keys, {.expected = {draining}, .expects_all = true});
      cluster.move_client(1);
      const PromptPlan local = cluster.plan(keys);
      for (const PromptPlan& plan : {remembered, expected, local}) {
        EXPECT_EQ(plan.home, 2u);
        EXPECT_TRUE(plan.copies.empty());
      }
    }
  }
}

TEST(PlacementTest, a_search_looks_for_a_copy_if_the_holder_reports_a_slow_link) {
  TestCluster cluster(4);
  const PromptKeys keys = prompt_of({}, 1, 8);
  cluster.nodes[1].store(keys);
  cluster.move_client(1);
  cluster.search(keys);
  EXPECT_EQ(cluster.asked(), 1u);
  cluster.nodes[1].facts.link = LinkHealth::slow;
  cluster.search(keys);
  EXPECT_EQ(cluster.asked(), 4u);
}

TEST(PlacementTest, a_repeated_prompt_that_only_a_draining_node_has_gets_one_copy) {
  for (const uint32_t nodes : {4u, 96u}) {
    TestCluster cluster(nodes);
    const PromptKeys keys = prompt_of({}, 1, 8);
    cluster.members[1].takes_puts = false;
    cluster.nodes[1].store(keys);
    cluster.move_client(1);
    const PromptPlan plan = cluster.plan(keys);
    EXPECT_EQ(plan.copies.size(), 1u) << nodes;
    for (const HintToSend& hint : plan.hints) EXPECT_LT(hint.position, keys.size()) << nodes;
  }
}

TEST(PlacementTest, a_hot_prefix_gets_its_copies_in_different_failure_domains) {
  TestCluster cluster(8);
  for (uint32_t i = 0; i < 8; ++i) cluster.members[i].domain = i / 2;
  const PromptKeys keys = prompt_of({}, 1, 8);
  const uint32_t home = cluster.serve(keys);
  cluster.nodes[home].facts.hot = 3;
  cluster.nodes[home].facts.copies = 3;
  for (int i = 0; i < 10; ++i) cluster.serve(keys);
  std::multiset<uint64_t> domains;
  for (uint32_t i = 0; i < 8; ++i) {
    if (cluster.nodes[i].held.empty()) continue;
    EXPECT_EQ(cluster.nodes[i].held.size(), i == home ? 8u : 3u);
    EXPECT_EQ(domains.count(cluster.members[i].domain), 0u);
    domains.insert(cluster.members[i].domain);
  }
  EXPECT_EQ(domains.size(), 3u);
}

TEST(PlacementTest, a_popular_prefix_does_not_draw_all_messages_to_its_hint_owners) {
  TestCluster cluster(40);
  const PromptKeys system = prompt_of({}, 0, 20);
  for (uint64_t i = 1; i < 600; ++i) cluster.serve(prompt_of(system, i, 2));
  std::map<uint32_t, int> messages;
  for (uint64_t i = 600; i < 800; ++i) {
    for (const HintToSend& hint : cluster.plan(prompt_of(system, i, 2)).hints) {
      ++messages[hint.owner];
    }
    for (const std::vector<uint32_t>& round : cluster.rounds) {
      for (const uint32_t node : round) ++messages[node];
    }
  }
  for (const auto& [node, count] : messages) EXPECT_LT(count, 100) << node;
}

TEST(PlacementTest, the_full_hosts_of_a_large_cluster_fill_all_other_nodes_alike) {
  constexpr uint32_t kHosts = 400, kFull = kHosts / 2, kPromptsOfHost = 40;
  TestCluster cluster(kHosts);
  for (uint32_t i = 0; i < kHosts; ++i) cluster.nodes[i].facts.pressure = Pressure{i >= kFull, 1};
  std::map<uint32_t, uint32_t> taken;
  for (uint32_t i = 0; i < kFull * kPromptsOfHost; ++i) {
    cluster.move_client(i % kFull);
    const uint32_t home = cluster.plan(prompt_of({}, i, 4)).home.value_or(0);
    if (home >= kFull) ++taken[home];
  }
  EXPECT_GE(taken.size(), (kHosts - kFull) * 95 / 100);
  for (const auto& [node, count] : taken) EXPECT_LE(count, 2 * kPromptsOfHost) << node;
}

TEST(PlacementTest, reads_prefer_the_own_node_then_an_idle_one_then_a_near_one) {
  TestCluster cluster(5);
  cluster.members[4].local = true;
  cluster.members[0].near = cluster.members[3].near = true;
  const std::vector<NodeAnswer> answers = {{.node = 0, .held = {true, true}, .load_us = 9000},
                                           {.node = 1, .held = {true, false}},
                                           {.node = 2, .held = {true, true}, .load_us = 300},
                                           {.node = 3, .held = {true, false}},
                                           {.node = 4, .held = {true, false}, .load_us = 9000}};
  EXPECT_EQ(reading_order(cluster.members, answers), (std::vector<uint32_t>{4, 3, 2, 1, 0}));
}
}  // namespace
}  // namespace terrace::testing
