// Clients that search and place as the real ones do, and nodes that answer them. Every message
// arrives, and a copy is done before the next request.
#include <algorithm>
#include <cstring>
#include <map>
#include <numeric>
#include <set>

#include "base/system/prng.h"
#include "cluster/cluster_view.h"
#include "cluster/placement.h"
#include "cluster/prompt_index.h"
#include "tools/evaluation/sim/cluster_model.h"

namespace terrace {
namespace {
constexpr size_t kSimulatedIndexEntries = 1 << 20;  // of a node
constexpr size_t kSimulatedPlaces = 1 << 16;        // blocks whose node a client remembers
constexpr float kSimulatedCopyWeight = 0.25f;       // as in a node
/// A router that prefers the longest prefix lets a host get so many requests more than the mean.
constexpr uint64_t kRouterLeadMax = 32;
/// In a drain, a block with so many successors is a prefix of several conversations.
constexpr size_t kSuccessorsOfPrefix = 3;

/// The keys of a prompt on its first rank.
struct SimulatedPrompt {
  SimulatedPrompt(std::span<const uint32_t> its_blocks, uint32_t keys_per_block)
      : blocks(its_blocks), names(blocks.size() * keys_per_block), keys(names.size()) {
    for (size_t i = 0; i < names.size(); ++i) {
      names[i] = Prng(uint64_t{blocks[i / keys_per_block]} << 32 | i % keys_per_block).next();
      std::memcpy(&keys[i].digest[8], &names[i], sizeof(uint64_t));  // what rank_nodes() reads
    }
  }
  std::span<const uint32_t> blocks;
  std::vector<uint64_t> names;
  std::vector<ChunkKey> keys;
};

struct SimulatedClient {
  RecentMap<NodeId> places{kSimulatedPlaces};  // by block + 1
  std::vector<uint32_t> sessions;              // the one used last is last
};

class SearchedCluster final : public ClusterModel {
 public:
  SearchedCluster(const CacheTrace& trace, const ClusterSimOptions& options)
      : ClusterModel(options),
        unique_blocks_(trace.unique_blocks()),
        clients_(options.clients == 0 ? options.nodes : options.clients),
        routed_(options.nodes) {
    for (uint32_t i = 0; i < options.nodes; ++i) add_member();
    choose_hint_keepers(members_);
  }

  void join() override {
    ClusterModel::join();
    add_member();
    choose_hint_keepers(members_);
  }
  void set_alive(uint32_t node, bool alive) override {
    ClusterModel::set_alive(node, alive);
    members_[node].reachable = alive;
  }
  uint64_t serve(const BlockRequest& request, std::vector<uint64_t>* losses) override;
  uint64_t probe(const BlockRequest& request, size_t ahead) override {
    if (request.blocks.empty()) return 0;
    const SimulatedPrompt prompt(request.blocks, options().keys_per_block);
    return tokens_of_keys(request, search(prompt, route(request, ahead), false).prefix());
  }
  void drain(uint32_t node, double time_s) override;

 private:
  void add_member() {
    const NodeId id = node_id_of("node-" + std::to_string(members_.size()));
    members_.push_back({.id = id, .domain = members_.size()});
    indexes_.emplace_back(kSimulatedIndexEntries);
    connections_.push_back(0);
  }
  uint32_t blocks_held(uint32_t node, const BlockRequest& request, uint32_t from);
  size_t route(const BlockRequest& request, size_t ahead);
  void connect(size_t client, uint32_t node);
  NodeAnswer answer(uint32_t node, const SimulatedPrompt& prompt, bool counted);
  PromptSearch search(const SimulatedPrompt& prompt, size_t client, bool counted);
  void add_losses(const BlockRequest& request, const SimulatedPrompt& prompt, size_t client,
                  std::vector<uint64_t>* losses);
  void count_held(const BlockRequest& request, uint32_t found);
  void read(const BlockRequest& request, const PromptSearch& found);
  void store(const BlockRequest& request, uint32_t found, const PromptPlan& plan, size_t client);
  void add_hints(const SimulatedPrompt& prompt, size_t position, uint32_t holder);

  const uint64_t unique_blocks_;
  std::vector<Candidate> members_;  // as the client of the last search sees them
  std::vector<PromptIndex> indexes_;
  std::vector<uint64_t> connections_;
  std::vector<SimulatedClient> clients_;
  std::vector<uint64_t> routed_;  // requests, by host
  double now_s_ = 0;
};

/// The position of the first block from `from` on that the node lacks.
uint32_t SearchedCluster::blocks_held(uint32_t node, const BlockRequest& request, uint32_t from) {
  while (alive(node) && from < request.blocks.size() && nodes()[node].has(request.blocks[from])) {
    ++from;
  }
  return from;
}

/// The client for a request. Client i is on the host of node i modulo the number of nodes.
size_t SearchedCluster::route(const BlockRequest& request, size_t ahead) {
  const uint64_t turn = counts().requests + ahead;
  if (options().engines == SimEngines::one_busy) return 0;
  if (options().engines == SimEngines::sticky) {
    return Prng(request.blocks[request.blocks.size() > 1 ? 1 : 0]).below(clients_.size());
  }
  if (options().engines != SimEngines::by_cache) return turn % clients_.size();
  const auto hosts = static_cast<uint32_t>(std::min(routed_.size(), clients_.size()));
  std::tuple<uint32_t, uint64_t, uint32_t> best{0, 0, 0};
  for (uint32_t host = 0; host < hosts; ++host) {
    if (routed_[host] > counts().requests / hosts + kRouterLeadMax) continue;
    best = std::max(best, {blocks_held(host, request, 0), ~routed_[host], host});
  }
  const uint32_t host = std::get<2>(best);
  const size_t on_host = (clients_.size() - host + routed_.size() - 1) / routed_.size();
  return host + routed_[host] % on_host * routed_.size();
}

void SearchedCluster::connect(size_t client, uint32_t node) {
  std::vector<uint32_t>& sessions = clients_[client].sessions;
  if (std::erase(sessions, node) == 0) {
    ++count()->connections;
    ++count()->sessions_opened;
    count()->connections_max = std::max(counts().connections_max, ++connections_[node]);
  }
  sessions.push_back(node);
  if (sessions.size() <= kSessionsKept) return;
  --count()->connections;
  --connections_[sessions.front()];
  sessions.erase(sessions.begin());
}

NodeAnswer SearchedCluster::answer(uint32_t node, const SimulatedPrompt& prompt, bool counted) {
  NodeAnswer its{.node = node, .held = std::vector<bool>(prompt.keys.size())};
  const uint32_t per_block = options().keys_per_block;
  size_t depth = 0;
  for (size_t i = 0; i < prompt.blocks.size(); ++i) {
    if (!nodes()[node].has(prompt.blocks[i])) continue;
    depth = (i + 1) * per_block;
    std::fill_n(its.held.begin() + static_cast<ptrdiff_t>(i * per_block), per_block, true);
  }
  if (depth > 0) {
    const uint64_t next = counted && depth < prompt.names.size() ? prompt.names[depth] : 0;
    its.forks = indexes_[node].forked(prompt.names[depth - 1], next);
  }
  const uint64_t capacity = options().capacity / options().nodes;
  its.fill = static_cast<double>(nodes()[node].size()) /
             static_cast<double>(capacity == 0 ? unique_blocks_ : capacity);
  if (counted)
    its.pressure = nodes()[node].pressure(now_s_, prompt.blocks.size() - depth / per_block);
  if (counted || members_.size() > kAskAllNodesMax)
    its.hints = indexes_[node].hints_for(prompt.names);
  return its;
}

/// A search that is not `counted` changes nothing.
PromptSearch SearchedCluster::search(const SimulatedPrompt& prompt, size_t client, bool counted) {
  for (Candidate& member : members_) member.local = false;
  members_[client % routed_.size()].local = options().engines != SimEngines::dedicated;
  PromptSearch::Options remembered;
  const RecentMap<NodeId>& places = clients_[client].places;
  for (size_t i = prompt.blocks.size(); i-- > 0 && remembered.expected.empty();) {
    if (const NodeId* const deepest = places.find(uint64_t{prompt.blocks[i]} + 1)) {
      remembered.expected.push_back(*deepest);
      remembered.expects_all = i + 1 == prompt.blocks.size();
      remembered.expected_keys = static_cast<uint32_t>(i + 1) * options().keys_per_block;
    }
  }
  if (const NodeId* const first = places.find(uint64_t{prompt.blocks[0]} + 1)) {
    remembered.expected.push_back(*first);
  }
  PromptSearch found(members_, prompt.keys, std::move(remembered));
  uint64_t rounds = 0;
  uint64_t asked = 0;
  for (std::vector<uint32_t> round; !(round = found.next_round()).empty();) {
    const auto is_remote = [this](uint32_t node) { return !members_[node].local; };
    rounds += std::ranges::any_of(round, is_remote) ? 1U : 0U;
    for (const uint32_t node : round) {
      ++asked;
      if (!alive(node)) continue;
      found.add(answer(node, prompt, counted));
      if (counted) connect(client, node);
    }
  }
  if (!counted) return found;
  count()->asked += asked;
  count()->asked_max = std::max(counts().asked_max, asked);
  count()->rounds += rounds;
  count()->over_two_rounds += rounds > 2 ? 1U : 0U;
  count()->rounds_max = std::max(counts().rounds_max, rounds);
  return found;
}

/// Searches again without each node that can have made a difference.
void SearchedCluster::add_losses(const BlockRequest& request, const SimulatedPrompt& prompt,
                                 size_t client, std::vector<uint64_t>* losses) {
  const PromptSearch with_all = search(prompt, client, false);
  const uint64_t hits = tokens_of_keys(request, with_all.prefix());
  const std::vector<NodeAnswer>& answers = with_all.answers();
  std::set<uint32_t> needed;
  for (size_t key = 0; key < with_all.prefix(); key += options().keys_per_block) {
    const auto holds = [key](const NodeAnswer& each) { return each.held[key]; };
    if (std::count_if(answers.begin(), answers.end(), holds) > 1) continue;
    needed.insert(std::find_if(answers.begin(), answers.end(), holds)->node);
  }
  for (const NodeAnswer& each : answers) {
    if (hits > 0 && members_.size() > kAskAllNodesMax) needed.insert(each.node);
  }
  for (const uint32_t node : needed) {
    set_alive(node, false);
    const uint64_t left = tokens_of_keys(request, search(prompt, client, false).prefix());
    (*losses)[node] += hits - std::min(left, hits);
    set_alive(node, true);
  }
}

void SearchedCluster::count_held(const BlockRequest& request, uint32_t found) {
  for (uint32_t before = kNoBlock; found != before;) {
    before = found;
    for (uint32_t node = 0; node < members_.size(); ++node) {
      found = blocks_held(node, request, found);
    }
  }
  count()->held_tokens += tokens_of_keys(request, uint64_t{found} * options().keys_per_block);
}

void SearchedCluster::read(const BlockRequest& request, const PromptSearch& found) {
  const std::vector<uint32_t> order = reading_order(members_, found.answers());
  for (size_t i = found.prefix() / options().keys_per_block; i-- > 0;) {
    const uint32_t first = *std::find_if(order.begin(), order.end(), [&](uint32_t each) {
      return found.answers()[each].held[i * options().keys_per_block];
    });
    const uint32_t node = found.answers()[first].node;
    nodes()[node].read(request.blocks[i], request.time_s);
    ++count()->moved_blocks;
    count()->local_blocks += members_[node].local ? 1 : 0;
  }
}

void SearchedCluster::store(const BlockRequest& request, uint32_t found, const PromptPlan& plan,
                            size_t client) {
  const uint32_t home = plan.home.value_or(0);
  SimulatedNode& node = nodes()[home];
  connect(client, home);
  node.request(request);
  // No prefix is hot here, so only the home gets copies.
  if (options().placement == SimPlacement::prompt && !plan.copies.empty()) {
    count()->copied_blocks +=
        node.store(request.blocks.first(found), 0, request.time_s, kSimulatedCopyWeight);
  }
  const uint32_t stored = node.store(request.blocks, found, request.time_s);
  count()->stored_blocks += stored;
  count()->moved_blocks += stored;
  if (members_[home].local) count()->local_blocks += stored;
  node.evict(request.time_s);
  for (const uint32_t block : request.blocks) {
    clients_[client].places.use(uint64_t{block} + 1) = members_[home].id;
  }
}

uint64_t SearchedCluster::serve(const BlockRequest& request, std::vector<uint64_t>* losses) {
  if (request.blocks.empty()) {
    count_request(request, 0);
    return 0;
  }
  const SimulatedPrompt prompt(request.blocks, options().keys_per_block);
  const size_t client = route(request, 0);
  now_s_ = request.time_s;
  ++routed_[client % routed_.size()];
  if (losses != nullptr) add_losses(request, prompt, client, losses);
  const PromptSearch found = search(prompt, client, true);
  const uint32_t blocks = found.prefix() / options().keys_per_block;
  if (losses != nullptr) count_held(request, blocks);
  read(request, found);
  const PromptPlan plan = plan_prompt(members_, prompt.keys, found, prompt.keys.back());
  if (plan.home) {
    store(request, blocks, plan, client);
    std::set<uint32_t> owners;
    for (const HintToSend& hint : plan.hints) {
      indexes_[hint.owner].add_hint(prompt.names[hint.position], members_[*plan.home].id);
      connect(client, hint.owner);
      owners.insert(hint.owner);
    }
    count()->hint_messages += owners.size();
  }
  const uint64_t hits = tokens_of_keys(request, found.prefix());
  count_request(request, hits);
  return hits;
}

void SearchedCluster::add_hints(const SimulatedPrompt& prompt, size_t position, uint32_t holder) {
  for (const uint32_t owner : hint_owners(members_, prompt.keys[position])) {
    indexes_[owner].add_hint(prompt.names[position], members_[holder].id);
  }
}

/// As client/copies/hand_over.h: each conversation goes to one of a few nodes with its prefix, and
/// gets hints where it forks and at the anchors.
void SearchedCluster::drain(uint32_t node, double time_s) {
  set_alive(node, false);
  const std::vector<uint32_t> targets =
      rank_nodes(members_, key_of_seed(node), kAskAllNodesMax,
                 [](const Candidate& member) { return member.reachable; });
  if (targets.empty()) return;
  const std::vector<std::vector<uint32_t>> prompts = nodes()[node].prompts();
  std::map<uint32_t, std::set<uint32_t>> successors;
  for (const std::vector<uint32_t>& blocks : prompts) {
    for (size_t i = 1; i < blocks.size(); ++i) successors[blocks[i - 1]].insert(blocks[i]);
  }
  const uint64_t capacity = options().capacity / options().nodes;
  std::vector<DrainTarget> takers;
  takers.reserve(targets.size());
  for (const uint32_t each : targets) {
    takers.push_back({1, static_cast<double>(capacity - std::min(capacity, nodes()[each].size()))});
  }
  std::vector<double> ends = drain_shares(takers, static_cast<double>(nodes()[node].size()));
  std::partial_sum(ends.begin(), ends.end(), ends.begin());
  const auto by_share = [&](uint32_t block) {
    const double point = ends.back() * static_cast<double>(Prng(block).below(1024)) / 1024;
    return targets[static_cast<size_t>(std::ranges::upper_bound(ends, point) - ends.begin())];
  };
  const uint32_t per_block = options().keys_per_block;
  for (const std::vector<uint32_t>& blocks : prompts) {
    const SimulatedPrompt prompt(blocks, per_block);
    size_t first = blocks.size() - 1;
    while (first > 0 && successors[blocks[first - 1]].size() < kSuccessorsOfPrefix) --first;
    const auto holder = std::find_if(targets.begin(), targets.end(), [&](uint32_t each) {
      return nodes()[each].has(blocks.back());
    });
    const uint32_t target = holder != targets.end() ? *holder : by_share(blocks[first]);
    count()->copied_blocks += nodes()[target].store(blocks, 0, time_s);
    nodes()[target].evict(time_s);
    for (size_t key = 1; key < prompt.keys.size(); key *= 2) add_hints(prompt, key, target);
    for (size_t i = 0; i < blocks.size(); ++i) {
      if (i == 0 || successors[blocks[i - 1]].size() > 1) add_hints(prompt, i * per_block, target);
    }
  }
}
}  // namespace

std::unique_ptr<ClusterModel> make_searched_cluster(const CacheTrace& trace,
                                                    const ClusterSimOptions& options) {
  return std::make_unique<SearchedCluster>(trace, options);
}
}  // namespace terrace
