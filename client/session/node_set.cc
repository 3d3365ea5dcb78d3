#include "client/session/node_set.h"

#include <algorithm>
#include <set>
#include <utility>

#include "base/system/host.h"
#include "client/session/grpc_control.h"

namespace terrace {
namespace {

constexpr Nanos kViewPeriod = seconds(1);
}  // namespace

std::optional<uint32_t> NodeList::index_of_slot(uint32_t slot) const {
  const auto found = std::find(slots.begin(), slots.end(), slot);
  if (found == slots.end()) return std::nullopt;
  return static_cast<uint32_t>(found - slots.begin());
}

uint32_t NodeList::owner_of(const ChunkKey& key) const {
  return rank_nodes(candidates, key, 1, [](const Candidate&) { return true; })[0];
}

void NodeList::spare_from_puts(std::span<const uint32_t> slow) {
  if (slow.empty()) return;
  std::vector<Candidate> spared = candidates;
  for (const uint32_t node : slow) spared[node].takes_puts = false;
  const auto takes_puts = [](const Candidate& node) { return node.reachable && node.takes_puts; };
  const auto left = std::ranges::count_if(spared, takes_puts);
  if (left == 0 || 2 * left < std::ranges::count_if(spared, &Candidate::reachable)) return;
  for (const uint32_t node : slow) candidates[node].takes_puts = false;
}

NodeSet::NodeSet(const ClientConfig& config, std::vector<std::unique_ptr<ControlChannel>> controls)
    : config_(config),
      host_(host_identity(false)),
      host_name_(host_name()),
      single_(config.endpoints.size() == 1) {
  TERRACE_CHECK(controls.size() == config.endpoints.size());
  for (size_t i = 0; i < controls.size(); ++i) {
    seeds_.push_back(add_slot(config.endpoints[i], std::move(controls[i])));
    seeds_.back()->worker->start();  // here it does not inherit the CPUs of the loop
  }
}

NodeSlot* NodeSet::add_slot(const std::string& endpoint, std::unique_ptr<ControlChannel> control) {
  auto slot = std::make_unique<NodeSlot>();
  slot->endpoint = endpoint;
  slot->control = std::move(control);
  slot->worker = std::make_unique<Worker>();
  const MutexLock lock(&mutex_);
  slot->index = static_cast<uint32_t>(slots_.size());
  slots_.push_back(std::move(slot));
  return by_endpoint_[endpoint] = slots_.back().get();
}

void NodeSet::add_session(NodeSlot* slot) {
  auto session = std::make_unique<NodeSession>(
      NodeSession::Parts{parts_.loop, parts_.transports, slot->control.get(), slot->worker.get(),
                         parts_.namespaces, parts_.counters, this, slot->index},
      slot->endpoint, config_);
  parts_.listener->slot_added(session.get());
  const MutexLock lock(&mutex_);
  slot->session = std::move(session);
}

void NodeSet::start(const Parts& parts) {
  parts_ = parts;
  for (NodeSlot* const seed : seeds_) add_session(seed);
  update_roster();
  parts_.loop->arm(&tick_, parts_.loop->now() + kViewPeriod);
}

void NodeSet::connect(NodeSlot* slot) {
  {
    const MutexLock lock(&mutex_);
    first_answers_.try_emplace(slot->index);
  }
  slot->session->connect(opening_);
}

void NodeSet::end_opening(bool skip) {
  opening_ = false;
  if (!skip) return;
  for (NodeSlot* const slot : slots()) slot->session->skip_unless_up();
}

void NodeSet::close() {
  closed_ = true;
  parts_.loop->disarm(&tick_);
  for (NodeSlot* const slot : slots()) slot->session->close();
}

void NodeSet::stop_workers() {
  const std::vector<NodeSlot*> all = slots();
  for (NodeSlot* const slot : all) slot->control->shut_down();
  for (NodeSlot* const slot : all) slot->worker->stop();
}

void NodeSet::stop() {
  parts_.loop->disarm(&tick_);
  for (NodeSlot* const slot : slots()) slot->session.reset();
}

void NodeSet::first_attempt(uint32_t slot, const Status& result) {
  const MutexLock lock(&mutex_);
  first_answers_[slot] = result;
  if (!result.ok()) {
    first_error_.update(seeds_.size() == 1 ? result
                                           : error(result.code(), "node " + slots_[slot]->endpoint +
                                                                      ": " + result.message()));
  }
  answered_.notify_all();
}

Status NodeSet::wait_for_first_answers() {
  const SystemClock clock;
  // An attempt has two steps, each bounded by open_timeout. Together they get no more than that.
  Nanos end = clock.now() + config_.open_timeout;
  const MutexLock lock(&mutex_);
  bool good = false;
  while (true) {
    if (had_session_ && !std::exchange(good, true)) {
      end = std::min(end, clock.now() + NodeSession::kOtherNodesTimeout);
    }
    bool all = true;
    for (const auto& [slot, answer] : first_answers_) {
      const bool is_full = answer && answer->code() == StatusCode::kResourceExhausted;
      all &= answer.has_value() && (good || !is_full || config_.open_without_node);
    }
    if (all || clock.now() >= end) break;
    answered_.wait_for(mutex_, end - clock.now());
  }
  if (good) return ok_status();
  if (!first_error_.ok()) return first_error_;
  std::string names;
  for (const std::string& name : config_.endpoints) names += (names.empty() ? "" : ", ") + name;
  return error(StatusCode::kUnavailable, "node " + names + " did not answer within " +
                                             std::to_string(config_.open_timeout.count()) + " ms");
}

// Who the members are.

/// An endpoint of the config, such as the name of a service, serves as the member that it has
/// reached.
NodeSlot* NodeSet::slot_for(const ClusterMember& member) {
  for (NodeSlot* const seed : seeds_) {
    const NodeSession& session = *seed->session;
    if (session.up() && session.joins() && session.info().node_id == member.name) return seed;
  }
  const auto known = by_endpoint_.find(member.endpoint);
  if (known != by_endpoint_.end()) return known->second;
  NodeSlot* const slot = add_slot(member.endpoint, grpc_control(member.endpoint, config_));
  add_session(slot);
  return slot;
}

std::vector<NodeSet::Member> NodeSet::choose_members() {
  std::vector<Member> members;
  std::set<const NodeSlot*> taken;
  const auto add = [&](NodeSlot* slot, const ClusterMember& about) {
    if (!taken.insert(slot).second) return;
    const NodeId id = node_id_of(about.name);
    const NodeId domain = about.failure_domain.empty() ? id : node_id_of(about.failure_domain);
    members.push_back({slot, about, id, static_cast<uint64_t>(domain)});
  };
  // A new node may have the endpoint of a suspect one.
  for (const bool suspect : {false, true}) {
    for (const ClusterMember& member : view_.members) {
      if (member.state == NodeState::gone || (member.state == NodeState::suspect) != suspect)
        continue;
      add(slot_for(member), member);
    }
  }
  std::sort(members.begin(), members.end(),
            [](const Member& a, const Member& b) { return a.about.name < b.about.name; });
  double weights = 0;
  for (const Member& member : members) weights += member.about.weight;
  const bool clustered = !members.empty();
  const double weight = clustered ? weights / static_cast<double>(members.size()) : 1;
  for (NodeSlot* const seed : seeds_) {
    // While a fixed list becomes a cluster, some of its nodes have not joined yet.
    if (clustered && (!seed->session->was_up() || seed->session->joins())) continue;
    add(seed, {seed->endpoint, seed->endpoint, weight, "", "", NodeState::up});
  }
  return members;
}

void NodeSet::mark_hint_keepers(std::vector<Member>* members) {
  std::vector<Candidate> nodes;
  nodes.reserve(members->size());
  for (const Member& member : *members) nodes.push_back({member.id, member.about.weight});
  choose_hint_keepers(nodes);
  for (size_t i = 0; i < nodes.size(); ++i) (*members)[i].keeps_hints = nodes[i].keeps_hints;
}

void NodeSet::update_roster() {
  if (closed_) return;
  std::vector<Member> chosen = choose_members();
  mark_hint_keepers(&chosen);
  const auto members = std::make_shared<const std::vector<Member>>(std::move(chosen));
  {
    const MutexLock lock(&mutex_);
    roster_ = members;
  }
  single_.store(seeds_.size() == 1 && view_.epoch == 0, std::memory_order_release);
  std::set<const NodeSlot*> used;
  for (const Member& member : *members) {
    used.insert(member.slot);
    const bool here = !host_.empty() && member.about.host == host_;
    if (members->size() <= kConnectToAllMax || here) connect(member.slot);
  }
  for (NodeSlot* const slot : slots()) {
    // An endpoint that never answered may still turn out to be a node outside the cluster.
    const bool untried = slot->index < seeds_.size() && !slot->session->was_up();
    if (!used.contains(slot) && !untried) slot->session->disconnect();
  }
}

void NodeSet::adopt(const ClusterView& view) {
  if (view.epoch <= epoch_.load()) return;
  view_ = view;
  epoch_.store(view.epoch);
  update_roster();
}

uint64_t NodeSet::cluster_epoch() const {
  return config_.follow_cluster ? epoch_.load() : ~uint64_t{0};
}

void NodeSet::session_up(uint32_t slot, const std::optional<ClusterView>& view) {
  parts_.listener->session_up(slot);
  if (view && config_.follow_cluster) adopt(*view);
  if (slot < seeds_.size() && view_.epoch > 0) update_roster();
  const MutexLock lock(&mutex_);
  had_session_ = true;
  answered_.notify_all();
}

bool NodeSet::has_session_besides(uint32_t slot) const {
  return std::ranges::any_of(slots(), [slot](const NodeSlot* other) {
    return other->index != slot && other->session->up();
  });
}

void NodeSet::session_skipped(uint32_t slot, const Status& why) {
  parts_.listener->session_skipped(slot, why);
}

void NodeSet::tick() {
  parts_.loop->arm(&tick_, parts_.loop->now() + kViewPeriod);
  if (config_.follow_cluster) ask_for_view();
  if (view_.epoch > 0) close_unused_sessions();
}

/// Without the nodes that the controller suspects. All clients would report those.
std::vector<LinkFault> NodeSet::link_faults() const {
  std::vector<LinkFault> faults;
  const Roster members = roster();
  for (const Member& member : *members) {
    const NodeSession& session = *member.slot->session;
    if (member.about.state == NodeState::suspect) continue;
    if (session.state() == NodeSession::State::idle) continue;
    std::optional<LinkFault> fault = session.watch().fault(parts_.loop->now());
    if (!fault) continue;
    fault->host = host_name_;
    fault->node = member.about.name;
    faults.push_back(*std::move(fault));
  }
  return faults;
}

/// Asks the nodes in turn, because one of them may be cut off from the controller. The nodes of a
/// fixed list have no view, so the client calls them only to report faults.
void NodeSet::ask_for_view() {
  const std::vector<LinkFault> faults = link_faults();
  const bool reports_to_list = view_.epoch == 0 && !faults.empty();
  std::vector<NodeSlot*> sources;
  for (NodeSlot* const slot : slots()) {
    if (slot->session->up() && (slot->session->joins() || reports_to_list)) sources.push_back(slot);
  }
  if (sources.empty()) {
    if (view_.epoch == 0) return;
    // All members may have been replaced, even by a cluster that counts its epochs anew.
    epoch_.store(0);
    for (NodeSlot* const seed : seeds_) connect(seed);
    return;
  }
  const auto lost_its_node = [](const Member& member) {
    return member.slot->endpoint != member.about.endpoint && !member.slot->session->up();
  };
  const Roster members = roster();
  if (std::any_of(members->begin(), members->end(), lost_its_node)) update_roster();
  NodeSlot* const source = sources[polls_++ % sources.size()];
  // After any failure, the next period asks another node.
  (void)source->worker->post([this, source, faults] {
    const auto view = source->control->cluster_view(source->session->secret(), epoch_.load(),
                                                    faults, kViewPeriod);
    if (view.ok() && *view) (void)parts_.loop->post([this, view] { adopt(**view); });
  });
}

void NodeSet::close_unused_sessions() {
  const Roster members = roster();
  std::vector<NodeSession*> open;
  for (const Member& member : *members) {
    NodeSession* const session = member.slot->session.get();
    if (session->state() != NodeSession::State::idle) open.push_back(session);
  }
  if (open.size() <= kSessionsKept) return;
  std::sort(open.begin(), open.end(), [](const NodeSession* a, const NodeSession* b) {
    return a->last_used() > b->last_used();
  });
  for (NodeSession* const session : std::span(open).subspan(kSessionsKept)) {
    if (!session->in_use() && !session->local()) session->disconnect();
  }
}

// What other threads see.

NodeSet::Roster NodeSet::roster() const {
  const MutexLock lock(&mutex_);
  return roster_;
}

std::optional<uint32_t> NodeSet::only_slot() const {
  return single_.load(std::memory_order_acquire) ? std::optional(0u) : std::nullopt;
}

NodeList NodeSet::list() const {
  const Roster members = roster();
  const bool on_demand = members->size() > kConnectToAllMax;
  NodeList list;
  std::set<uint64_t> near;
  std::vector<uint32_t> slow;
  for (const Member& member : *members) {
    const NodeSession& session = *member.slot->session;
    if (session.slow()) slow.push_back(static_cast<uint32_t>(list.slots.size()));
    const NodeSession::State state = session.state();
    const bool connects =
        state == NodeSession::State::idle ||
        (state == NodeSession::State::connecting && (on_demand || session.was_up()));
    const bool reachable = state == NodeSession::State::up
                               ? !session.late()
                               : connects && member.about.state != NodeState::suspect;
    list.candidates.push_back({member.id, member.about.weight, member.domain, session.local(),
                               false, reachable, member.about.state == NodeState::up,
                               member.keeps_hints});
    list.slots.push_back(member.slot->index);
    if (session.local()) near.insert(member.domain);
  }
  const auto takes_puts = [](const Candidate& node) { return node.reachable && node.takes_puts; };
  const bool none = std::none_of(list.candidates.begin(), list.candidates.end(), takes_puts);
  for (Candidate& node : list.candidates) {
    node.near = near.contains(node.domain);
    node.takes_puts |= none;  // a suspect or draining node is better than none
  }
  list.spare_from_puts(slow);
  return list;
}

std::vector<NodeInfo> NodeSet::infos() const {
  const Roster members = roster();
  std::vector<NodeInfo> infos;
  for (const Member& member : *members) {
    NodeInfo& info = infos.emplace_back(member.slot->session->info());
    if (member.about.name != member.about.endpoint) info.node_id = member.about.name;
    info.endpoint = member.about.endpoint;
    info.id = member.id;
    info.state = member.about.state;
    info.weight = member.about.weight;
    info.failure_domain = member.about.failure_domain;
    if (!member.about.index_endpoint.empty()) info.index_endpoint = member.about.index_endpoint;
  }
  return infos;
}

bool NodeSet::reaches_device(NodeId node) const {
  const Roster members = roster();
  return std::ranges::all_of(*members, [&](const Member& member) {
    const bool meant = node == kAnyNode || node == member.id || members->size() == 1;
    return !meant || member.slot->session->reaches_device();
  });
}

Status NodeSet::check_any_reachable() const {
  const Roster members = roster();
  for (const Member& member : *members) {
    if (member.slot->session->state() != NodeSession::State::skipped) return ok_status();
  }
  return error(StatusCode::kUnavailable, (members->size() == 1 ? "node " : "each node, also ") +
                                             members->front().about.endpoint +
                                             " is skipped: it failed; a probe is under way");
}

std::vector<NodeSlot*> NodeSet::slots() const {
  const MutexLock lock(&mutex_);
  std::vector<NodeSlot*> all;
  for (const std::unique_ptr<NodeSlot>& slot : slots_) {
    if (slot->session != nullptr) all.push_back(slot.get());
  }
  return all;
}

std::vector<std::string> NodeSet::endpoints() const {
  const MutexLock lock(&mutex_);
  std::vector<std::string> all;
  for (const std::unique_ptr<NodeSlot>& slot : slots_) {
    // Measurements get a new slot together with its session.
    if (slot->index < seeds_.size() || slot->session != nullptr) all.push_back(slot->endpoint);
  }
  return all;
}
}  // namespace terrace
