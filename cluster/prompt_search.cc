#include "cluster/prompt_search.h"

#include <algorithm>
#include <bit>
#include <functional>
#include <iterator>
#include <utility>

#include "base/limits.h"

namespace terrace {
namespace {
constexpr size_t kNeighboursAsked = 4;

/// A client that has moved a conversation away from its home has left such a hint there.
bool names_other_node(std::span<const HolderHint> hints, uint32_t first_position, NodeId home) {
  return std::ranges::any_of(hints, [&](const HolderHint& hint) {
    return hint.position >= first_position && hint.holder != home;
  });
}
}  // namespace

std::vector<uint32_t> anchors_of(size_t keys) {
  if (keys < 2) return {};
  const auto highest = static_cast<uint32_t>(std::bit_floor(keys - 1));
  if (highest == 1) return {highest};
  return {highest, highest / 2};
}

PromptSearch::PromptSearch(Candidates nodes, std::span<const ChunkKey> keys, Options options)
    : nodes_(nodes),
      keys_(keys),
      options_(std::move(options)),
      asked_(nodes.size()),
      found_(keys.size()) {}

uint32_t PromptSearch::prefix() const {
  return static_cast<uint32_t>(std::find(found_.begin(), found_.end(), false) - found_.begin());
}

void PromptSearch::add(NodeAnswer answer) {
  for (uint32_t i = 0; i < found_.size(); ++i) {
    if (!answer.held[i]) continue;
    if (answer.forks >= kForksOfPopular) popular_ = std::max(popular_, i + 1);
    if (found_[i]) continue;
    found_[i] = true;
    ++found_count_;
    depth_ = std::max(depth_, i + 1);
  }
  answers_.push_back(std::move(answer));
}

/// Null: the node has given no such answer.
const TailAnswer* PromptSearch::tail_of(uint32_t node, uint32_t runs) const {
  const auto found = std::ranges::find_if(
      tails_, [&](const TailAnswer& tail) { return tail.node == node && tail.runs == runs; });
  return found == tails_.end() ? nullptr : &*found;
}

PromptSearch PromptSearch::of_tail(uint32_t runs, std::span<const ChunkKey> chunks) const {
  PromptSearch search(nodes_, chunks, {});
  search.neighbours_ = neighbours_;
  const TailAnswer nothing{.held = std::vector<bool>(chunks.size())};
  for (NodeAnswer answer : answers_) {
    const TailAnswer* const its = tail_of(answer.node, runs);
    const TailAnswer& tail = its != nullptr ? *its : nothing;
    answer.held = tail.held;
    answer.forks = tail.forks;
    answer.hints = tail.hints;
    search.add(std::move(answer));
  }
  return search;
}

bool PromptSearch::lacks_tail(uint32_t node, uint32_t runs) const {
  const TailAnswer* const own = tail_of(node, runs);
  if (own == nullptr) return false;
  return std::ranges::any_of(tails_, [&](const TailAnswer& other) {
    return other.runs == runs && !std::ranges::equal(other.held, own->held, std::less_equal());
  });
}

bool PromptSearch::was_named(uint32_t node) const {
  return std::ranges::count(named_, node) > 0;
}

bool PromptSearch::may_be_home(uint32_t node) const {
  return neighbours_.empty() || nodes_[node].local || std::ranges::count(neighbours_, node) > 0;
}

bool PromptSearch::found_shared_prefix() const {
  return depth_ > 0 && std::ranges::any_of(answers_, [this](const NodeAnswer& answer) {
           return answer.held[depth_ - 1] && answer.forks >= kForksOfSharedMin;
         });
}

/// The conversation had no run of its own in the earlier turn, and still has none.
bool PromptSearch::found_only_earlier_runs() const {
  const std::optional<EarlierTurn>& earlier = options_.earlier;
  return earlier && earlier->tail_keys > 0 && depth_ == earlier->keys;
}

bool PromptSearch::found_conversation() const {
  // A new copy of a shared prefix has too few forks.
  if (found_only_earlier_runs()) return false;
  if (depth_ <= kStoredShareOfNewMax * static_cast<double>(keys_.size())) return false;
  return !found_shared_prefix();
}

/// Any other hint may be old, or lead to a new copy of a shared prefix.
bool PromptSearch::is_named_at_anchor(NodeId node) const {
  const std::vector<uint32_t> anchors = anchors_of(keys_.size());
  const auto names_it = [&](const HolderHint& hint) {
    return hint.holder == node && std::ranges::count(anchors, hint.position) > 0;
  };
  const auto has_such_hint = [&](const NodeAnswer& its) {
    return std::ranges::any_of(its.hints, names_it);
  };
  return asked_gap_ && std::ranges::any_of(answers_, has_such_hint);
}

/// Another node may have the missing keys, and without them the later ones are of no use.
bool PromptSearch::has_gap() const {
  const auto end = found_.begin() + depth_;
  return std::find(found_.begin() + std::min(options_.dispensable, depth_), end, false) != end;
}

/// Whether another client may have continued the earlier turn elsewhere, and has not told its home.
/// In a large cluster, no hint leads to single chunks behind runs.
bool PromptSearch::may_have_left_without_hint() const {
  const std::optional<EarlierTurn>& earlier = options_.earlier;
  if (!earlier) return false;
  const bool is_behind_runs = earlier->tail_keys > 0 && earlier->keys > 0;
  return earlier->is_small_share || (is_behind_runs && nodes_.size() > kAskAllNodesMax);
}

/// For the home of the earlier turn: the conversation still ends in single chunks, and on this
/// node.
bool PromptSearch::has_earlier_tail(const NodeAnswer& answer) const {
  const uint32_t chunks = options_.earlier->tail_keys;
  const TailAnswer* const tail = tail_of(answer.node, depth_);
  if (!found_only_earlier_runs() || tail == nullptr) return false;
  const auto missing = std::ranges::find(tail->held, false);
  // Further runs may be stored as single chunks too.
  if (missing == tail->held.end() && !found_all()) return false;
  if (missing - tail->held.begin() < chunks || tail->forks >= kForksOfSharedMin) return false;
  if (names_other_node(tail->hints, chunks, nodes_[answer.node].id)) return false;
  if (!may_have_left_without_hint()) return true;
  const bool has_searched = has_asked_all_ || asked_gap_;
  return has_searched && answers_.size() == asked_count_ && hinted_nodes().empty();
}

bool PromptSearch::is_final(const NodeAnswer& answer) const {
  const Candidate& node = nodes_[answer.node];
  if (!node.takes_puts || answer.link != LinkHealth::good) return false;
  if ((depth_ > 0 && !answer.held[depth_ - 1]) || scattered(answer) || has_gap()) return false;
  const std::optional<EarlierTurn>& earlier = options_.earlier;
  if (!earlier || node.id != earlier->home) {
    return found_conversation() && is_named_at_anchor(node.id) && hinted_nodes().empty();
  }
  if (names_other_node(answer.hints, earlier->keys, node.id)) return false;
  if (earlier->keys > 0 && !answer.held[earlier->keys - 1]) return false;
  return found_conversation() || has_earlier_tail(answer);
}

/// A draining or slow node cannot stay the prompt's home. A drain or another client may have copied
/// the prompt already. If the search missed that copy, the plan would make a second one.
bool PromptSearch::found_all_on_possible_home() const {
  const auto may_stay_home = [this](const NodeAnswer& answer) {
    return nodes_[answer.node].takes_puts && answer.link < LinkHealth::slow && answer.held.back();
  };
  return found_all() && (options_.unrelated || std::ranges::any_of(answers_, may_stay_home));
}

bool PromptSearch::home_suffices() const {
  return options_.earlier && std::ranges::any_of(answers_, [this](const NodeAnswer& answer) {
           const bool is_home = nodes_[answer.node].id == options_.earlier->home;
           return is_home && answer.held == found_ && is_final(answer);
         });
}

void PromptSearch::ask(uint32_t node) {
  if (asked_[node]) return;
  asked_[node] = true;
  ++asked_count_;
  round_.push_back(node);
}

bool PromptSearch::may_ask_more() const {
  return asked_count_ < kAskedMax || options_.unrelated;
}

void PromptSearch::ask_all() {
  has_asked_all_ = true;
  for (uint32_t node = 0; node < nodes_.size(); ++node) {
    if (nodes_[node].reachable) ask(node);
  }
}

std::vector<uint32_t> PromptSearch::next_round() {
  if (++rounds_ == 1) ask_first();
  if (rounds_ > 1 && !ended_at_home_) {
    ended_at_home_ = std::ranges::any_of(answers_, [this](const auto& a) { return is_final(a); });
  }
  const bool is_over = found_all_on_possible_home() || ended_at_home_ || options_.expects_only;
  if (!round_.empty() || is_over) return std::exchange(round_, {});
  const auto is_scattered = [this](const NodeAnswer& answer) { return scattered(answer); };
  if (nodes_.size() <= kAskAllNodesMax || options_.unrelated ||
      (nodes_.size() <= kNodesMax && std::any_of(answers_.begin(), answers_.end(), is_scattered))) {
    std::ranges::copy(hinted_nodes(), std::back_inserter(named_));
    ask_all();
  } else {
    follow_hints();
    ask_neighbours();
  }
  return std::exchange(round_, {});
}

void PromptSearch::ask_first() {
  std::vector<uint32_t> own;
  for (uint32_t node = 0; node < nodes_.size(); ++node) {
    if (nodes_[node].local && nodes_[node].reachable) own.push_back(node);
  }
  // Many own nodes would leave no messages for the hints, which name own nodes too.
  constexpr size_t kOwnNodesAskedMax = 4;
  if (nodes_.size() > kAskAllNodesMax && own.size() > kOwnNodesAskedMax) own.clear();
  for (const uint32_t node : own) ask(node);
  const auto home = options_.earlier ? index_of(nodes_, options_.earlier->home) : std::nullopt;
  if (home && nodes_[*home].reachable) {
    named_.push_back(*home);
    ask(*home);
  }
  for (const NodeId id : options_.expected) {
    const auto node = index_of(nodes_, id);
    if (node && may_ask_more()) ask(*node);
  }
  if (options_.expects_all || options_.expects_only) return;
  if (!named_.empty()) {
    if (may_have_left_without_hint()) ask_others_too(options_.earlier->keys);
    return;
  }
  if (own.empty()) ask_possible_homes();
  // Without a known holder, all clients would ask the same keepers, for their system prompt.
  if (!options_.expected.empty() && !options_.unrelated) ask_others_too(options_.expected_keys);
}

/// A round that leaves the host takes a round trip anyway. `gap`: the first key that the nodes of
/// this round probably lack.
void PromptSearch::ask_others_too(uint32_t gap) {
  const auto is_remote = [this](uint32_t node) { return !nodes_[node].local; };
  if (gap >= keys_.size() || std::ranges::none_of(round_, is_remote)) return;
  nodes_.size() <= kAskAllNodesMax ? ask_all() : ask_keepers(gap, gap);
}

/// For a client without a node on its host.
void PromptSearch::ask_possible_homes() {
  if (nodes_.size() <= kAskAllNodesMax) return ask_all();
  if (options_.unrelated) return;
  // They are the choices for a new conversation, and they probably have a popular prefix.
  const auto is_reachable = [](const Candidate& node) { return node.reachable; };
  for (const uint32_t node : rank_nodes(nodes_, keys_.back(), 2, is_reachable)) {
    if (may_ask_more()) ask(node);
  }
}

/// Where all nodes keep hints, the search meets enough other nodes by chance.
void PromptSearch::ask_neighbours() {
  if (nodes_.size() <= kConnectToAllMax || !neighbours_.empty() || found_conversation()) return;
  const auto own = std::ranges::find_if(answers_, [this](const NodeAnswer& answer) {
    return nodes_[answer.node].local && answer.pressure && !answer.pressure->has_room;
  });
  if (own == answers_.end()) return;
  neighbours_ = some_neighbours(nodes_, own->node, keys_.back(), kNeighboursAsked);
  for (const uint32_t node : neighbours_) {
    if (may_ask_more()) ask(node);
  }
}

/// Clients before 0.2 spread the keys of a prompt over all nodes, and leave no hints.
bool PromptSearch::scattered(const NodeAnswer& answer) const {
  const std::vector<bool>& held = answer.held;
  for (size_t i = 1; i < held.size(); ++i) {
    const bool alone = held[i] && !held[i - 1] && (i + 1 == held.size() || !held[i + 1]);
    if (!alone) continue;
    return rank_nodes(nodes_, keys_[i], 1, [](const Candidate&) { return true; })[0] == answer.node;
  }
  return false;
}

/// A conversation that moves from node to node leaves old copies behind. The hint at an anchor
/// names its newest home, so it is useful even if an older one has that block.
bool PromptSearch::needs_hint(uint32_t position) const {
  if (position >= found_.size()) return false;
  if (!found_[position]) return true;
  const bool is_anchor = std::has_single_bit(position) && size_t{4} * position >= keys_.size();
  return is_anchor && position >= popular_;
}

/// The reachable nodes that useful hints name, and that were not asked yet. The latest block first.
std::vector<uint32_t> PromptSearch::hinted_nodes() const {
  std::vector<HolderHint> hints;
  for (const NodeAnswer& answer : answers_) {
    for (const HolderHint& hint : answer.hints) {
      if (needs_hint(hint.position)) hints.push_back(hint);
    }
  }
  for (const TailAnswer& tail : tails_) {
    if (!found_only_earlier_runs() || nodes_[tail.node].id != options_.earlier->home) continue;
    for (const HolderHint& hint : tail.hints) {
      if (hint.position >= options_.earlier->tail_keys) hints.push_back({tail.runs, hint.holder});
    }
  }
  std::stable_sort(hints.begin(), hints.end(), [](const HolderHint& a, const HolderHint& b) {
    return a.position > b.position;
  });
  std::vector<uint32_t> hinted;
  for (const HolderHint& hint : hints) {
    const auto node = index_of(nodes_, hint.holder);
    if (!node || !nodes_[*node].reachable || asked_[*node]) continue;
    if (std::ranges::count(hinted, *node) == 0) hinted.push_back(*node);
  }
  return hinted;
}

/// One round asks the keepers of hints, and the next one the holders that they name.
void PromptSearch::follow_hints() {
  const bool is_new_gap = !found_all() && (gaps_.empty() || gaps_.back() != prefix());
  if (is_new_gap) gaps_.push_back(prefix());
  for (const uint32_t node : hinted_nodes()) {
    if (!may_ask_more()) break;
    named_.push_back(node);
    ask(node);
  }
  if (!asked_gap_ || (round_.empty() && has_unexpected_gap())) ask_keepers(prefix(), 0);
}

/// The found prefix ends elsewhere than where the keepers were asked, and a hint may lie there.
bool PromptSearch::has_unexpected_gap() const {
  const uint32_t expected = asked_gap_.value_or(0);
  if (expected == 0) return !found_conversation();
  return prefix() < expected || (prefix() > expected && found_shared_prefix());
}

/// For the hints at a gap, where the conversation may have left a shared prefix, and at the anchors
/// from `first` on.
void PromptSearch::ask_keepers(uint32_t gap, uint32_t first) {
  asked_gap_ = gap;
  std::vector<uint32_t> positions = anchors_of(keys_.size());
  positions.insert(positions.begin(), gap);
  for (const uint32_t position : positions) {
    if (position < first || !needs_hint(position)) continue;
    for (const uint32_t node : hint_owners(nodes_, keys_[position])) {
      if (may_ask_more()) ask(node);
    }
  }
}
}  // namespace terrace
