#include "cluster/prompt_search.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <functional>
#include <map>

#include "cluster/test_cluster.h"

namespace terrace::testing {
namespace {
using AskedRounds = std::vector<std::vector<uint32_t>>;

TEST(PromptSearchTest, asks_its_own_node_first_and_others_only_for_missing_keys) {
  TestCluster cluster(4);
  cluster.move_client(2);
  cluster.members[3].reachable = false;
  const PromptKeys keys = prompt_of({}, 1, 6);
  cluster.nodes[2].store(keys, 0, 2);
  cluster.nodes[0].store(keys, 2, 3);
  cluster.nodes[1].store(keys, 4, 5);
  const PromptSearch search = cluster.search(keys);
  EXPECT_EQ(cluster.rounds, (AskedRounds{{2}, {0, 1}}));
  EXPECT_EQ(search.prefix(), 3u);
  EXPECT_EQ(search.depth(), 5u);
  cluster.nodes[2].store(keys);
  EXPECT_TRUE(cluster.search(keys).found_all());
  EXPECT_EQ(cluster.rounds, (AskedRounds{{2}}));
}

TEST(PromptSearchTest, without_an_own_node_a_small_cluster_takes_one_round) {
  TestCluster cluster(kAskAllNodesMax);
  cluster.search(prompt_of({}, 1, 6));
  EXPECT_EQ(cluster.rounds.size(), 1u);
  EXPECT_EQ(cluster.asked(), kAskAllNodesMax);
}

TEST(PromptSearchTest, a_wrong_expectation_costs_one_round) {
  TestCluster cluster(3);
  const PromptKeys keys = prompt_of({}, 1, 6);
  cluster.nodes[1].store(keys);
  cluster.search(keys, {.expected = {cluster.members[1].id}, .expects_all = true});
  EXPECT_EQ(cluster.rounds, (AskedRounds{{1}}));
  const PromptSearch::Options wrong{{NodeId{7}, cluster.members[2].id}, true};
  EXPECT_TRUE(cluster.search(keys, wrong).found_all());
  EXPECT_EQ(cluster.rounds, (AskedRounds{{2}, {0, 1}}));
}

TEST(PromptSearchTest, a_prefix_on_another_host_costs_a_small_cluster_no_round) {
  TestCluster cluster(4);
  cluster.move_client(0);
  const PromptKeys keys = prompt_of({}, 1, 8);
  cluster.nodes[1].store(keys, 0, 3);
  cluster.nodes[2].store(keys, 0, 6);
  PromptSearch::Options remembered{.expected = {cluster.members[1].id}, .expected_keys = 3};
  EXPECT_EQ(cluster.search(keys, remembered).prefix(), 6u);
  EXPECT_EQ(cluster.rounds.size(), 1u);
  remembered.expected_keys = 8;
  cluster.nodes[1].store(keys);
  cluster.search(keys, remembered);
  EXPECT_EQ(cluster.rounds, (AskedRounds{{0, 1}}));
}

TEST(PromptSearchTest, finds_unrelated_keys_and_those_of_released_clients_without_hints) {
  TestCluster cluster(40);
  const PromptKeys file = prompt_of({}, 1, 1);
  cluster.nodes[17].store(file);
  EXPECT_TRUE(cluster.search(file, {.unrelated = true}).found_all());
  for (size_t length = 1; length < 60; ++length) {
    const PromptKeys keys = prompt_of({}, 100 + length, length);
    for (size_t i = 0; i < length; ++i) {
      const auto any = [](const Candidate&) { return true; };
      cluster.nodes[rank_nodes(cluster.members, keys[i], 1, any)[0]].store(keys, i, i + 1);
    }
    EXPECT_TRUE(cluster.search(keys).found_all()) << length;
  }
}

TEST(PromptSearchTest, hints_lead_to_a_conversation_that_visits_many_hosts) {
  TestCluster cluster(200);
  const PromptKeys system = prompt_of({}, 0, 20);
  cluster.serve(system);
  Prng random(1);
  std::vector<PromptKeys> talks(12, system);
  for (uint64_t request = 1; request < 300; ++request) {
    PromptKeys& talk = talks[request % talks.size()];
    const size_t stored = talk.size();
    talk = prompt_of(talk, request, 1 + random.below(6));
    cluster.move_client(random.below(200));
    if (request > talks.size()) {
      ASSERT_EQ(cluster.search(talk).prefix(), stored) << request;
    }
    cluster.serve(talk);
  }
}

TEST(PromptSearchTest, finds_all_prompts_in_a_large_cluster_on_one_host) {
  TestCluster cluster(20);
  for (Candidate& node : cluster.members) node.local = true;
  for (uint64_t i = 1; i < 40; ++i) {
    cluster.serve(prompt_of({}, i, 5));
    EXPECT_TRUE(cluster.search(prompt_of({}, i, 5)).found_all()) << i;
  }
}

TEST(PromptSearchTest, a_prompt_is_found_after_any_other_node_has_died) {
  TestCluster cluster(24);
  const PromptKeys first = prompt_of({}, 1, 9);
  const PromptKeys second = prompt_of(first, 2, 40);
  const uint32_t home = cluster.serve(first);
  for (uint32_t dead = 0; dead < cluster.members.size(); ++dead) {
    cluster.members[dead].reachable = false;
    EXPECT_EQ(cluster.search(second).prefix(), dead == home ? 0u : 9u) << dead;
    cluster.members[dead].reachable = true;
  }
}

TEST(PromptSearchTest, no_hints_or_expectations_make_it_ask_too_many_or_one_twice) {
  Prng random(2);
  for (uint64_t round = 0; round < 100; ++round) {
    TestCluster cluster(static_cast<uint32_t>(65 + random.below(40)));
    const PromptKeys keys = prompt_of({}, round, 1 + random.below(20));
    const auto some_id = [&] { return cluster.members[random.below(cluster.members.size())].id; };
    for (size_t i = 0; i < cluster.nodes.size(); ++i) {
      cluster.members[i].reachable = random.chance(90);
      cluster.members[i].local = random.chance(round % 2 == 0 ? 0 : 20);
      cluster.nodes[i].store(keys, random.below(keys.size()), random.below(keys.size()));
      cluster.nodes[i].index.add_hint(ChunkKeyHash()(keys[random.below(keys.size())]), some_id());
    }
    PromptSearch::Options options;
    for (uint64_t i = random.below(24); i > 0; --i) options.expected.push_back(some_id());
    cluster.search(keys, options);
    std::set<uint32_t> different;
    for (const auto& asked : cluster.rounds) different.insert(asked.begin(), asked.end());
    EXPECT_EQ(different.size(), cluster.asked()) << round;
    EXPECT_LE(cluster.asked(), PromptSearch::kAskedMax) << round;
  }
}

TEST(PromptSearchTest, finds_a_short_conversation_behind_a_remembered_prefix_in_two_rounds) {
  TestCluster cluster(1000);
  const PromptKeys system = prompt_of({}, 0, 40);
  const uint32_t holder = cluster.serve(system);
  for (uint32_t talk = 1; talk < 100; ++talk) {
    const PromptKeys first = prompt_of(system, talk, 10);  // it has no anchor of its own
    const PromptSearch::Options remembered{.expected = {cluster.members[holder].id},
                                           .expected_keys = 40};
    cluster.serve(first, remembered);
    EXPECT_EQ(cluster.search(prompt_of(first, 1000 + talk, 5), remembered).prefix(), 50u) << talk;
    EXPECT_LE(cluster.remote_rounds(), 2u) << talk;
  }
}

TEST(PromptSearchTest, finds_a_conversation_behind_a_shared_document_that_it_does_not_know) {
  TestCluster cluster(96);
  const PromptKeys system = prompt_of({}, 0, 4);
  const PromptKeys document = prompt_of(system, 1, 36);
  for (KeysOfNode& node : cluster.nodes) node.store(system);
  for (uint32_t talk = 0; talk < 40; ++talk) {
    cluster.move_client(talk % 4);
    cluster.serve(prompt_of(document, 100 + talk, 6));
  }
  for (uint32_t talk = 8; talk < 40; ++talk) {
    cluster.move_client(50 + talk);
    const PromptKeys next = prompt_of(prompt_of(document, 100 + talk, 6), 1000 + talk, 2);
    EXPECT_EQ(cluster.search(next).prefix(), 46u) << talk;
  }
}

TEST(PromptSearchTest, finds_a_conversation_although_the_remembered_holder_has_lost_its_prefix) {
  TestCluster cluster(96);
  for (uint32_t talk = 1; talk < 40; ++talk) {
    cluster.move_client(talk);
    const PromptKeys first = prompt_of({}, talk, 28);
    cluster.serve(first);
    cluster.move_client(50 + talk);
    const PromptSearch::Options stale{.expected = {cluster.members[0].id}, .expected_keys = 20};
    EXPECT_EQ(cluster.search(prompt_of(first, 1000 + talk, 2), stale).prefix(), 28u) << talk;
  }
}

TEST(PromptSearchTest, follows_the_hint_of_a_former_home) {
  TestCluster cluster(96);
  for (uint32_t talk = 1; talk < 20; ++talk) {
    cluster.move_client(talk);
    const PromptKeys first = prompt_of({}, talk, 20);
    cluster.serve(first);
    const PromptKeys second = prompt_of(first, 100 + talk, 6);
    cluster.nodes[30 + talk].store(second);
    cluster.nodes[talk].index.add_hint(ChunkKeyHash()(second[20]), cluster.members[30 + talk].id);
    cluster.move_client(60 + talk);
    EXPECT_EQ(cluster.search(prompt_of(second, 200 + talk, 2)).prefix(), 26u) << talk;
  }
}

/// Node 1 has the first six of eight keys, from an earlier turn of the client on host 0.
struct NextTurn {
  NextTurn() {
    cluster.move_client(0);
    cluster.nodes[1].store(keys, 0, 6);
  }
  size_t asked() {
    cluster.search(keys, {.earlier = EarlierTurn{cluster.members[1].id, 6}});
    return cluster.asked();
  }
  TestCluster cluster{8};
  PromptKeys keys = prompt_of({}, 1, 8);
};

TEST(PromptSearchTest, the_answer_of_a_conversations_home_is_final) {
  NextTurn turn;
  EXPECT_EQ(turn.asked(), 2u);
  EXPECT_EQ(turn.cluster.rounds, (AskedRounds{{0, 1}}));
}

TEST(PromptSearchTest, no_answer_is_final_if_the_conversation_may_be_elsewhere) {
  const std::vector<std::function<void(NextTurn*)>> changes = {
      [](NextTurn* turn) { turn->cluster.members[1].takes_puts = false; },
      [](NextTurn* turn) { turn->cluster.nodes[1].facts.link = LinkHealth::doubtful; },
      [](NextTurn* turn) { turn->cluster.nodes[1].held.erase(ChunkKeyHash()(turn->keys[5])); },
      [](NextTurn* turn) { turn->cluster.nodes[0].store(turn->keys, 0, 7); },
      [](NextTurn* turn) { turn->keys = prompt_of(turn->keys, 2, 16); },
      [](NextTurn* turn) {
        const PromptKeys stored(turn->keys.begin(), turn->keys.begin() + 6);
        for (const uint64_t branch : {2u, 3u}) turn->cluster.search(prompt_of(stored, branch, 1));
      },
      [](NextTurn* turn) {  // another host's client has found the link to the home slow
        turn->cluster.members[1].takes_puts = false;
        turn->cluster.move_client(5);
        EXPECT_EQ(turn->cluster.serve(turn->keys), 5u);
        turn->cluster.move_client(0);
        turn->cluster.members[1].takes_puts = true;
      }};
  for (size_t i = 0; i < changes.size(); ++i) {
    NextTurn turn;
    changes[i](&turn);
    EXPECT_EQ(turn.asked(), 8u) << i;
  }
}

/// Node 1 has five single chunks of an earlier turn of the client on host 0. They follow a shared
/// prefix of so many runs, which all nodes have.
struct ShortTurn {
  ShortTurn(uint32_t nodes, uint32_t shared_runs) : cluster(nodes) {
    cluster.move_client(0);
    const PromptKeys shared = prompt_of({}, 1, shared_runs);
    for (KeysOfNode& node : cluster.nodes) node.store(shared);
    keys = prompt_of(shared, 2, 1);
    cluster.tail = prompt_of({}, 3, 16);
    cluster.runs_before_tail = shared_runs;
    cluster.nodes[1].store(cluster.tail, 0, 5);
    earlier = {cluster.members[1].id, shared_runs, 5};
  }
  PromptSearch search() { return cluster.search(keys, {.earlier = earlier}); }
  TestCluster cluster;
  PromptKeys keys;
  EarlierTurn earlier;
};

TEST(PromptSearchTest, the_answer_of_a_home_is_final_for_a_conversation_without_a_run) {
  for (const auto& [nodes, shared_runs] : {std::pair(8u, 0u), {8u, 3u}, {100u, 0u}}) {
    ShortTurn turn(nodes, shared_runs);
    EXPECT_TRUE(turn.search().home_suffices());
    EXPECT_EQ(turn.cluster.rounds, (AskedRounds{{0, 1}}));
  }
}

TEST(PromptSearchTest, no_answer_is_final_if_a_conversation_without_a_run_may_be_elsewhere) {
  const std::vector<std::function<void(TestCluster*)>> changes = {
      [](TestCluster* cluster) { cluster->nodes[1].held.erase(ChunkKeyHash()(cluster->tail[1])); },
      [](TestCluster* cluster) { cluster->nodes[1].held.erase(ChunkKeyHash()(cluster->tail[4])); },
      [](TestCluster* cluster) { cluster->nodes[1].store(cluster->tail); },
      [](TestCluster* cluster) { cluster->tail.clear(); },  // as a node of 0.4.0 answers
      [](TestCluster* cluster) {
        const PromptKeys stored(cluster->tail.begin(), cluster->tail.begin() + 5);
        for (const uint64_t branch : {4u, 5u})
          cluster->nodes[1].answer(1, prompt_of(stored, branch, 1));
      },
      [](TestCluster* cluster) {  // another client has moved it
        const PromptSearch found = cluster->search(cluster->tail);
        for (const HintToSend& hint : forwarding_hints(cluster->tail.size(), found, 5)) {
          const uint64_t chunk = ChunkKeyHash()(cluster->tail[hint.position]);
          cluster->nodes[hint.owner].index.add_hint(chunk, cluster->members[5].id);
        }
      }};
  for (const uint32_t shared_runs : {0u, 3u}) {
    for (size_t i = 0; i < changes.size(); ++i) {
      ShortTurn turn(8, shared_runs);
      changes[i](&turn.cluster);
      EXPECT_FALSE(turn.search().ended_at_home()) << i;
      EXPECT_EQ(turn.cluster.asked(), 8u) << i;
    }
  }
}

TEST(PromptSearchTest, one_round_asks_the_home_and_others_if_its_answer_alone_cannot_be_final) {
  for (const auto& [nodes, shared_runs] : {std::pair(8u, 0u), {100u, 0u}, {100u, 3u}}) {
    ShortTurn turn(nodes, shared_runs);
    turn.earlier.is_small_share = shared_runs == 0;
    EXPECT_TRUE(turn.search().ended_at_home());
    EXPECT_EQ(turn.cluster.rounds.size(), 1u);
    EXPECT_GT(turn.cluster.asked(), 2u);

    turn.cluster.move_client(7);  // its client does not see the single chunks
    turn.cluster.tail.clear();
    ASSERT_EQ(turn.cluster.serve(turn.keys, {.expected_keys = shared_runs}), 7u);
    turn.cluster.move_client(0);
    turn.cluster.tail = prompt_of({}, 3, 16);
    EXPECT_TRUE(turn.search().found_all()) << nodes;
  }
}

TEST(PromptSearchTest, a_next_turn_without_a_run_copies_no_hot_prefix_again) {
  ShortTurn turn(8, 3);
  turn.keys.pop_back();
  turn.cluster.nodes[1].facts.hot = turn.cluster.nodes[1].facts.copies = 3;
  const PromptSearch found = turn.search();
  ASSERT_TRUE(found.ended_at_home());
  EXPECT_TRUE(plan_prompt(turn.cluster.members, turn.keys, found, turn.keys[0], 1).copies.empty());
}

TEST(PromptSearchTest, the_home_gets_a_copy_of_the_single_chunks_at_the_end_of_a_prompt) {
  ShortTurn turn(8, 3);
  turn.keys.pop_back();
  const auto copies = [&turn] {
    const PromptSearch found = turn.search();
    return plan_prompt(turn.cluster.members, turn.keys, found, turn.keys[0], 0).copies.size();
  };
  EXPECT_EQ(copies(), 1u);
  turn.cluster.nodes[0].store(turn.cluster.tail, 0, 5);
  EXPECT_EQ(copies(), 0u);
}

TEST(PromptSearchTest, no_answer_is_final_for_keys_that_a_released_client_has_spread) {
  TestCluster cluster(4);
  const PromptKeys keys = prompt_of({}, 1, 60);
  uint32_t owner = 0;
  for (size_t i = 0; i < keys.size(); ++i) {
    owner = rank_nodes(cluster.members, keys[i], 1, [](const Candidate&) { return true; })[0];
    cluster.nodes[owner].store(keys, i, i + 1);
  }
  const EarlierTurn earlier{cluster.members[owner].id, static_cast<uint32_t>(keys.size())};
  EXPECT_TRUE(cluster.search(keys, {.earlier = earlier}).found_all());
}

TEST(PromptSearchTest, the_answer_of_a_holder_that_a_hint_names_is_final) {
  TestCluster cluster(1000);
  for (uint32_t talk = 1; talk < 100; ++talk) {
    cluster.move_client(talk);
    const PromptKeys first = prompt_of({}, talk, 20);
    cluster.serve(first);
    cluster.move_client(500 + talk);
    EXPECT_EQ(cluster.search(prompt_of(first, 1000 + talk, 5)).prefix(), 20u);
    EXPECT_LE(cluster.rounds.size(), 3u) << "its host's node, the keepers and the holder";
  }
}

TEST(PromptSearchTest, a_host_of_a_large_cluster_always_asks_the_same_few_nodes) {
  TestCluster cluster(1000);
  for (KeysOfNode& node : cluster.nodes) node.facts.pressure = Pressure{false, 1};
  cluster.move_client(7);
  std::map<uint32_t, uint64_t> searches;
  constexpr uint64_t kPrompts = 1000;
  for (uint64_t i = 0; i < kPrompts; ++i) {
    cluster.search(prompt_of({}, i, 20));
    for (const auto& round : cluster.rounds) {
      for (const uint32_t node : round) ++searches[node];
    }
    ASSERT_EQ(cluster.rounds.size(), 2u);
  }
  EXPECT_LE(searches.size(), 1 + kHintKeepers + kNeighbours);
  searches.erase(7);
  for (const auto& [node, count] : searches) EXPECT_LT(count, kPrompts / 2) << node;
}

TEST(PromptSearchTest, a_prompt_is_found_after_a_keeper_of_hints_has_died_or_left) {
  TestCluster cluster(100);
  cluster.move_client(0);
  const PromptKeys first = prompt_of({}, 1, 9);
  ASSERT_EQ(cluster.serve(first), 0u);
  const PromptKeys second = prompt_of(first, 2, 3);
  for (uint32_t dead = 2; dead < cluster.members.size(); ++dead) {
    TestCluster other = cluster;
    other.move_client(1);
    other.members[dead].reachable = false;
    EXPECT_EQ(other.search(second).prefix(), 9u) << dead;
    other.members[dead].weight = 1e-9;  // so another node takes its place among the keepers
    choose_hint_keepers(other.members);
    EXPECT_FALSE(other.members[dead].keeps_hints);
    EXPECT_EQ(other.search(second).prefix(), 9u) << dead;
  }
}

TEST(PromptSearchTest, the_anchors_are_the_two_highest_powers_of_two) {
  EXPECT_TRUE(anchors_of(1).empty());
  EXPECT_EQ(anchors_of(2), (std::vector<uint32_t>{1}));
  EXPECT_EQ(anchors_of(16), (std::vector<uint32_t>{8, 4}));
  EXPECT_EQ(anchors_of(17), (std::vector<uint32_t>{16, 8}));
}
}  // namespace
}  // namespace terrace::testing
