#include "cluster/placement.h"

#include <algorithm>
#include <bit>
#include <set>
#include <tuple>

#include "base/rendezvous.h"

namespace terrace {
namespace {

/// A new conversation goes to its second choice if the first one is so much fuller.
constexpr double kFillMargin = 1.05;
/// A node that is emptier has evicted nothing, so a block that it lacks is still on its way.
constexpr double kFillOfEvicting = 0.5;
/// A conversation leaves its host if the turnover there is so much higher than on another node, or
/// the price. Hosts with equal load seldom differ so much, and keep their conversations.
constexpr double kTurnoverMargin = 1.3;
constexpr double kPriceMargin = 16;
/// Nodes that are better homes than the others take at most this multiple of their share of all new
/// conversations. It is below 2, so that chance seldom gives them more than twice their share.
constexpr double kFavouredShareMax = 1.75;
/// Nodes whose times to the first byte are below this count as equally busy.
constexpr uint32_t kIdleLoadUs = 1000;

using Eligible = std::function<bool(const Candidate&)>;

bool usable(const Candidate& node) {
  return node.reachable && node.takes_puts;
}

Eligible possible_homes(Candidates nodes) {
  const bool has_own = std::any_of(
      nodes.begin(), nodes.end(), [](const Candidate& node) { return node.local && usable(node); });
  return [has_own](const Candidate& node) { return usable(node) && (node.local || !has_own); };
}

const NodeAnswer* answer_of(const PromptSearch& search, uint32_t node) {
  for (const NodeAnswer& answer : search.answers()) {
    if (answer.node == node) return &answer;
  }
  return nullptr;
}

size_t held_count(const NodeAnswer& answer, size_t first_keys) {
  const auto begin = answer.held.begin();
  return static_cast<size_t>(std::count(begin, begin + static_cast<ptrdiff_t>(first_keys), true));
}

/// Whether many conversations begin with the stored blocks. A long prefix with short continuations
/// must have more of them, because each node that gets one needs a copy of the prefix.
bool is_shared_prefix(const PromptSearch& search, size_t keys) {
  const uint32_t depth = search.depth();
  uint32_t forks = 0;
  for (const NodeAnswer& answer : search.answers()) {
    if (answer.held[depth - 1]) forks = std::max(forks, answer.forks);
  }
  const auto rest = static_cast<uint32_t>(std::max<size_t>(keys - depth, 1));
  return forks >= std::clamp(depth / rest, kForksOfSharedMin, kForksOfPopular);
}

/// Of the possible homes that hold the last stored block: one that delivers, then one of the
/// client's host, then the one that holds most of the other blocks.
std::optional<uint32_t> conversation_home(Candidates nodes, const PromptSearch& search,
                                          const Eligible& possible) {
  std::optional<std::tuple<bool, bool, size_t, NodeId, uint32_t>> best;
  for (const NodeAnswer& answer : search.answers()) {
    if (!answer.held[search.depth() - 1] || !possible(nodes[answer.node])) continue;
    const std::tuple its(answer.link == LinkHealth::good, nodes[answer.node].local,
                         held_count(answer, search.depth()), nodes[answer.node].id, answer.node);
    if (!best || its > *best) best = its;
  }
  if (!best) return std::nullopt;
  return std::get<4>(*best);
}

/// The possible home that had more of the prompt than any node holds now, and has evicted it. Its
/// policy learns that a conversation returns only if the conversation returns to this node.
std::optional<uint32_t> former_home(Candidates nodes, const PromptSearch& search,
                                    const Eligible& possible) {
  std::optional<std::pair<uint32_t, uint32_t>> deepest;
  for (const NodeAnswer& answer : search.answers()) {
    if (answer.fill < kFillOfEvicting || !possible(nodes[answer.node])) continue;
    for (const HolderHint& hint : answer.hints) {
      if (hint.holder != nodes[answer.node].id || hint.position < search.depth()) continue;
      deepest = std::max(deepest, std::optional(std::pair(hint.position, answer.node)));
    }
  }
  if (!deepest) return std::nullopt;
  return deepest->second;
}

/// A node that says nothing counts as one with room.
bool is_full(const NodeAnswer* answer) {
  return answer != nullptr && answer->pressure && !answer->pressure->has_room;
}

bool displaces_less(const Pressure& one, const Pressure& other) {
  if (one.price && other.price) return *one.price < *other.price;
  return one.turnover < other.turnover;
}

/// The nodes that are better homes than the others, among those that have answered.
struct Favoured {
  std::set<NodeId> nodes, others;
  double share = 0;  // of the weights
};

template <class IsBetter>
Favoured favoured_of(Candidates nodes, const PromptSearch& search, const Eligible& possible,
                     const IsBetter& is_better) {
  Favoured favoured;
  double weights = 0;
  for (const NodeAnswer& answer : search.answers()) {
    const Candidate& node = nodes[answer.node];
    if (!possible(node) || !search.may_be_home(answer.node)) continue;
    const bool better = is_better(answer);
    (better ? favoured.nodes : favoured.others).insert(node.id);
    favoured.share += better ? node.weight : 0;
    weights += node.weight;
  }
  if (weights > 0) favoured.share /= weights;
  return favoured;
}

/// Whether the favoured nodes get this conversation. `leaves_host`: they have their own hosts'
/// conversations already. `draw` makes the decisions for one conversation independent.
bool takes(const Favoured& favoured, bool leaves_host, const ChunkKey& seed, uint64_t draw) {
  const double share = favoured.share;
  if (2 * share >= 1) return true;  // their bound is all conversations
  const double chance =
      leaves_host ? (kFavouredShareMax - 1) * share / (1 - share) : kFavouredShareMax * share;
  return static_cast<double>(rendezvous_score(seed, draw) >> 11) * 0x1p-53 < chance;
}

uint32_t one_of(Candidates nodes, const std::set<NodeId>& ids, const ChunkKey& seed) {
  return rank_nodes(nodes, seed, 1, [&ids](const Candidate& node) { return ids.contains(node.id); })
      .front();
}

/// Nodes with room get their bounded share. Among equals: the emptier of two choices, or the one on
/// which the conversation displaces less.
std::optional<uint32_t> calm_node(Candidates nodes, const PromptSearch& search,
                                  const ChunkKey& seed, const Eligible& possible) {
  const std::vector<uint32_t> choices = rank_nodes(nodes, seed, 2, possible);
  if (choices.empty()) return std::nullopt;
  const NodeAnswer* const first = answer_of(search, choices[0]);
  const NodeAnswer* const second = choices.size() > 1 ? answer_of(search, choices[1]) : nullptr;
  if (first == nullptr || second == nullptr) return choices[0];
  const Favoured roomy =
      favoured_of(nodes, search, possible, [](const NodeAnswer& its) { return !is_full(&its); });
  if (!roomy.nodes.empty() && !roomy.others.empty()) {
    return one_of(nodes, takes(roomy, false, seed, 1) ? roomy.nodes : roomy.others, seed);
  }
  const bool second_is_calmer = is_full(first) ? displaces_less(*second->pressure, *first->pressure)
                                               : first->fill > second->fill * kFillMargin;
  return second_is_calmer ? second->node : first->node;
}

/// Whether a new conversation should leave the full node `own` for the full node `other`.
bool is_cheaper(const Pressure& other, const Pressure& own) {
  if (own.price && other.price) {
    if (*own.price > *other.price * kPriceMargin) return true;
    if (*other.price > *own.price * kPriceMargin) return false;
  }
  return own.turnover > other.turnover * kTurnoverMargin;
}

/// A node of another host that is a better home for a new conversation than the full node `own`.
std::optional<uint32_t> cheaper_home(Candidates nodes, const PromptSearch& search,
                                     const ChunkKey& seed, const Pressure& own) {
  for (const bool has_room : {true, false}) {
    const Favoured better = favoured_of(nodes, search, usable, [&](const NodeAnswer& its) {
      return !nodes[its.node].local && its.link < LinkHealth::slow && its.pressure &&
             its.pressure->has_room == has_room && (has_room || is_cheaper(*its.pressure, own));
    });
    if (takes(better, true, seed, has_room ? 2 : 3)) return one_of(nodes, better.nodes, seed);
  }
  return std::nullopt;
}

/// Adds copies in other failure domains if a holder says that the prefix is worth more copies.
void replicate(Candidates nodes, std::span<const ChunkKey> keys, const PromptSearch& search,
               PromptPlan* plan) {
  const auto& answers = search.answers();
  const auto hottest =
      std::max_element(answers.begin(), answers.end(), [](const auto& a, const auto& b) {
        return std::tie(a.copies, a.hot) < std::tie(b.copies, b.hot);
      });
  if (hottest == answers.end()) return;
  const uint32_t hot = std::min(hottest->hot, search.prefix());
  if (hot == 0) return;
  std::set<uint64_t> domains;
  for (const NodeAnswer& answer : answers) {
    const Candidate& node = nodes[answer.node];
    if (held_count(answer, hot) == hot && node.takes_puts) domains.insert(node.domain);
  }
  for (const PrefixCopy& copy : plan->copies) domains.insert(nodes[copy.to].domain);
  const auto elsewhere = [&domains](const Candidate& node) {
    return usable(node) && !domains.contains(node.domain);
  };
  // All at once, because a client whose own node has the whole prompt asks no other node.
  while (domains.size() < hottest->copies) {
    const std::vector<uint32_t> next = rank_nodes(nodes, keys[hot - 1], 1, elsewhere);
    if (next.empty()) return;
    plan->copies.push_back({next.front(), hot});
    domains.insert(nodes[next.front()].domain);
  }
}

/// Where this search had to ask for hints, the next one will too. So those hints name the newest
/// home, and follow a change of the members. An anchor in a popular prefix gets no hint, because
/// all clients would send theirs to the same two nodes.
void add_hints(Candidates nodes, std::span<const ChunkKey> keys, const PromptSearch& search,
               uint32_t home, std::vector<HintToSend>* hints) {
  std::set<uint32_t> positions(search.gaps().begin(), search.gaps().end());
  if (search.depth() < keys.size()) positions.insert(search.depth());
  const std::vector<uint32_t> anchors = anchors_of(keys.size());
  if (!anchors.empty() && anchors[0] >= search.popular()) positions.insert(anchors[0]);
  for (const uint32_t position : positions) {
    for (const uint32_t owner : hint_owners(nodes, keys[position])) {
      if (owner != home) hints->push_back({owner, position});
    }
  }
}

/// The hint that former_home() reads. It is near the end, so that few other prompts have its block,
/// but not at the end, which the next turn often changes.
HintToSend own_hint(size_t keys, const PromptSearch& search, uint32_t home) {
  const auto fresh = static_cast<uint32_t>(keys - search.depth());
  return {home, search.depth() + (fresh - 1) * 7 / 8};
}
}  // namespace

std::optional<uint32_t> choose_home(Candidates nodes, const PromptSearch& search, size_t keys,
                                    const ChunkKey& seed, double stored_share) {
  const std::optional<uint32_t> preferred = calm_node(nodes, search, seed, possible_homes(nodes));
  if (!preferred) return std::nullopt;
  const NodeAnswer* const its = answer_of(search, *preferred);
  const bool host_is_full = nodes[*preferred].local && is_full(its);
  const Eligible possible = host_is_full ? usable : possible_homes(nodes);
  if (const auto home = former_home(nodes, search, possible)) return home;
  if (search.depth() > 0 && !is_shared_prefix(search, keys)) {
    const bool seems_new = stored_share <= kStoredShareOfNewMax;
    const Eligible holders = seems_new ? possible : usable;
    if (const auto home = conversation_home(nodes, search, holders)) return home;
  }
  if (!host_is_full) return preferred;
  return cheaper_home(nodes, search, seed, *its->pressure).value_or(*preferred);
}

std::vector<HintToSend> forwarding_hints(size_t keys, const PromptSearch& search, uint32_t home) {
  std::vector<HintToSend> hints;
  if (search.depth() == 0 || search.depth() == keys) return hints;
  for (const NodeAnswer& answer : search.answers()) {
    if (answer.node != home && answer.held[search.depth() - 1] && answer.forks < kForksOfSharedMin)
      hints.push_back({answer.node, search.depth()});
  }
  return hints;
}

PromptPlan plan_prompt(Candidates nodes, std::span<const ChunkKey> keys, const PromptSearch& search,
                       const ChunkKey& seed, std::optional<uint32_t> home) {
  const double stored_share = search.depth() / std::max(1.0, static_cast<double>(keys.size()));
  PromptPlan plan{home ? home : choose_home(nodes, search, keys.size(), seed, stored_share)};
  if (!plan.home) return plan;
  const uint32_t prefix = search.prefix();
  const NodeAnswer* const at_home = answer_of(search, *plan.home);
  const bool lacks_keys = prefix > (at_home == nullptr ? 0 : held_count(*at_home, prefix));
  // The engine stores the chunks of a completed run again, but not those of the prompt's tail.
  const bool lacks_tail = search.found_all() && search.lacks_tail(*plan.home, prefix);
  if (lacks_keys || lacks_tail) plan.copies.push_back({*plan.home, prefix});
  // Each next turn would copy its hot prefix again, because it has not asked the other holders.
  const bool is_next_turn =
      search.ended_at_home() && !(search.found_all() && search.found_conversation());
  if (!is_next_turn) replicate(nodes, keys, search, &plan);
  plan.hints = forwarding_hints(keys.size(), search, *plan.home);
  const bool had_a_choice = std::count_if(nodes.begin(), nodes.end(), usable) > 1;
  if (had_a_choice && search.depth() < keys.size()) {
    plan.hints.push_back(own_hint(keys.size(), search, *plan.home));
  }
  if (nodes.size() > kAskAllNodesMax) add_hints(nodes, keys, search, *plan.home, &plan.hints);
  return plan;
}

std::optional<uint32_t> choose_new_home(Candidates nodes, const ChunkKey& seed) {
  const std::vector<uint32_t> first = rank_nodes(nodes, seed, 1, possible_homes(nodes));
  if (first.empty()) return std::nullopt;
  return first[0];
}

std::vector<uint32_t> reading_order(Candidates nodes, std::span<const NodeAnswer> answers) {
  std::vector<std::tuple<LinkHealth, bool, uint32_t, bool, size_t, uint32_t>> costs;
  for (uint32_t i = 0; i < answers.size(); ++i) {
    const NodeAnswer& answer = answers[i];
    const Candidate& node = nodes[answer.node];
    const size_t lacks = answer.held.size() - held_count(answer, answer.held.size());
    costs.emplace_back(answer.link, !node.local, std::bit_width(answer.load_us / kIdleLoadUs),
                       !node.near, lacks, i);
  }
  std::sort(costs.begin(), costs.end());
  std::vector<uint32_t> order;
  order.reserve(costs.size());
  for (const auto& cost : costs) order.push_back(std::get<5>(cost));
  return order;
}

std::vector<double> drain_shares(std::span<const DrainTarget> targets, double bytes) {
  double weights = 0;
  double free_bytes = 0;
  for (const DrainTarget& target : targets) {
    weights += target.weight;
    free_bytes += target.free_bytes;
  }
  const double fits = std::min(bytes, free_bytes);
  std::vector<double> shares;
  shares.reserve(targets.size());
  for (const DrainTarget& target : targets) {
    const double free_share = fits > 0 ? fits * target.free_bytes / free_bytes : 0;
    shares.push_back(free_share + (bytes - fits) * target.weight / weights);
  }
  return shares;
}
}  // namespace terrace
