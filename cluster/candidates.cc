#include "cluster/candidates.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "base/rendezvous.h"

namespace terrace {
namespace {

/// All clients must have the same one.
constexpr uint64_t kHintKeepersSeed = 0x68696E7473;

/// Uniform in (0, 1).
double uniform_score(const Candidate& node, const ChunkKey& key) {
  const uint64_t score = rendezvous_score(key, static_cast<uint64_t>(node.id));
  return (static_cast<double>(score >> 12) + 0.5) * 0x1p-52;
}
}  // namespace

std::optional<uint32_t> index_of(Candidates nodes, NodeId id) {
  for (uint32_t i = 0; i < nodes.size(); ++i) {
    if (nodes[i].id == id) return i;
  }
  return std::nullopt;
}

std::vector<uint32_t> rank_nodes(Candidates nodes, const ChunkKey& key, size_t count,
                                 const std::function<bool(const Candidate&)>& eligible) {
  // The lowest cost wins. It is exponentially distributed with the weight as its rate, so a node
  // wins in proportion to its weight.
  std::vector<std::pair<double, uint32_t>> costs;  // the lowest so far, ascending
  for (uint32_t i = 0; i < nodes.size() && count > 0; ++i) {
    const double uniform = uniform_score(nodes[i], key);
    // -log(u) > 1 - u, so most nodes of a large cluster need no logarithm.
    const bool loses = costs.size() == count && 1 - uniform > costs.back().first * nodes[i].weight;
    if (loses || !eligible(nodes[i])) continue;
    const std::pair its(-std::log(uniform) / nodes[i].weight, i);
    costs.insert(std::upper_bound(costs.begin(), costs.end(), its), its);
    if (costs.size() > count) costs.pop_back();
  }
  std::vector<uint32_t> first(costs.size());
  for (size_t i = 0; i < first.size(); ++i) first[i] = costs[i].second;
  return first;
}

void choose_hint_keepers(std::span<Candidate> nodes) {
  const bool all = nodes.size() <= kConnectToAllMax;
  for (Candidate& node : nodes) node.keeps_hints = all;
  if (all) return;
  const auto any = [](const Candidate&) { return true; };
  for (const uint32_t node : rank_nodes(nodes, key_of_seed(kHintKeepersSeed), kHintKeepers, any)) {
    nodes[node].keeps_hints = true;
  }
}

std::vector<uint32_t> hint_owners(Candidates nodes, const ChunkKey& key) {
  return rank_nodes(nodes, key, 2,
                    [](const Candidate& node) { return node.keeps_hints && node.reachable; });
}

std::vector<uint32_t> some_neighbours(Candidates nodes, uint32_t own, const ChunkKey& seed,
                                      size_t count) {
  const auto is_other = [](const Candidate& node) { return !node.local; };
  const ChunkKey own_key = key_of_seed(static_cast<uint64_t>(nodes[own].id));
  const std::vector<uint32_t> all = rank_nodes(nodes, own_key, kNeighbours, is_other);
  std::vector<Candidate> neighbours;
  neighbours.reserve(all.size());
  for (const uint32_t node : all) neighbours.push_back(nodes[node]);
  const auto is_usable = [](const Candidate& node) { return node.reachable && node.takes_puts; };
  std::vector<uint32_t> chosen = rank_nodes(neighbours, seed, count, is_usable);
  for (uint32_t& node : chosen) node = all[node];
  return chosen;
}

ChunkKey key_of_seed(uint64_t seed) {
  ChunkKey key;
  for (size_t i = 0; i < key.digest.size(); ++i) {
    key.digest[i] = static_cast<std::byte>(seed >> (i % 8 * 8));
  }
  return key;
}
}  // namespace terrace
