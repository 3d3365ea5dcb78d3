// Nodes that only remember which keys they hold, for the tests of search and placement.
#pragma once
#include <algorithm>
#include <set>
#include <string>
#include <vector>

#include "base/system/prng.h"
#include "cluster/cluster_view.h"
#include "cluster/placement.h"
#include "cluster/prompt_index.h"

namespace terrace::testing {

using PromptKeys = std::vector<ChunkKey>;

/// `prefix`, and then `count` keys that only this `number` gives.
inline PromptKeys prompt_of(PromptKeys prefix, uint64_t number, size_t count) {
  Prng random(Prng(number).next());
  for (size_t i = 0; i < count; ++i) prefix.push_back(key_of_seed(random.next()));
  return prefix;
}

/// What a node holds and remembers.
struct KeysOfNode {
  NodeAnswer answer(uint32_t node, const PromptKeys& keys) {
    NodeAnswer its = facts;
    its.node = node;
    std::vector<uint64_t> names;
    size_t depth = 0;
    for (const ChunkKey& key : keys) {
      names.push_back(ChunkKeyHash()(key));
      its.held.push_back(held.contains(names.back()));
      if (its.held.back()) depth = names.size();
    }
    if (depth > 0)
      its.forks = index.forked(names[depth - 1], depth < keys.size() ? names[depth] : 0);
    its.hints = index.hints_for(names);
    return its;
  }
  void store(const PromptKeys& keys, size_t first = 0, size_t end = SIZE_MAX) {
    for (size_t i = first; i < keys.size() && i < end; ++i) held.insert(ChunkKeyHash()(keys[i]));
  }

  std::set<uint64_t> held;
  PromptIndex index{1 << 14};
  NodeAnswer facts;  // fill, heat and load of all its answers
};

struct TestCluster {
  explicit TestCluster(uint32_t count) : nodes(count) {
    for (uint32_t i = 0; i < count; ++i) {
      members.push_back({.id = node_id_of("node-" + std::to_string(i)), .domain = i});
    }
    choose_hint_keepers(members);
  }

  /// Runs a search to its end. `rounds` has whom it asked.
  PromptSearch search(const PromptKeys& keys, PromptSearch::Options options = {}) {
    PromptSearch found(members, keys, std::move(options));
    rounds.clear();
    for (std::vector<uint32_t> round; !(round = found.next_round()).empty();) {
      for (const uint32_t node : round) {
        if (!members[node].reachable) continue;
        found.add(nodes[node].answer(node, keys));
        if (tail.empty()) continue;
        const NodeAnswer its = nodes[node].answer(node, tail);
        found.add(TailAnswer{node, runs_before_tail, its.held, its.forks, its.hints});
      }
      rounds.push_back(round);
    }
    return found;
  }
  PromptPlan plan(const PromptKeys& keys, PromptSearch::Options options = {}) {
    return plan_prompt(members, keys, search(keys, std::move(options)), keys.back());
  }
  /// Does all that the plan for a request says, and returns its home.
  uint32_t serve(const PromptKeys& keys, PromptSearch::Options options = {}) {
    const PromptPlan its = plan(keys, std::move(options));
    const uint32_t home = its.home.value_or(0);
    nodes[home].store(keys);
    for (const PrefixCopy& copy : its.copies) nodes[copy.to].store(keys, 0, copy.blocks);
    for (const HintToSend& hint : its.hints) {
      nodes[hint.owner].index.add_hint(ChunkKeyHash()(keys[hint.position]), members[home].id);
    }
    return home;
  }
  /// The client is on the host of this node from now on.
  void move_client(size_t node) {
    for (size_t i = 0; i < members.size(); ++i) members[i].local = i == node;
  }
  size_t asked() const {
    size_t count = 0;
    for (const std::vector<uint32_t>& round : rounds) count += round.size();
    return count;
  }
  /// Those rounds of the last search that have asked a node of another host.
  size_t remote_rounds() const {
    const auto is_remote = [this](uint32_t node) { return !members[node].local; };
    const auto leaves_host = [&](const auto& round) {
      return std::ranges::any_of(round, is_remote);
    };
    return static_cast<size_t>(std::ranges::count_if(rounds, leaves_host));
  }

  std::vector<Candidate> members;
  std::vector<KeysOfNode> nodes;
  PromptKeys tail;  // single chunks, for which searches ask each node too
  uint32_t runs_before_tail = 0;
  std::vector<std::vector<uint32_t>> rounds;  // of the last search
};
}  // namespace terrace::testing
