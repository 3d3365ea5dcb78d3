#include "client/routing/cluster_search.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "base/limits.h"
#include "client/ops/request_op.h"
#include "cluster/placement.h"
#include "proto/data.pb.h"

namespace terrace {
namespace {

constexpr size_t kPiecesInFlightMax = 64;  // per node
/// A node that must be connected first gets so many times the patience. So does any node for
/// objects that belong to no prompt, because no engine computes them again.
constexpr int kLongPatience = 5;
/// The search looks for silent nodes so many times within the patience, and acts on every second
/// look. If this process was not running meanwhile, it then has read the answers.
constexpr int kLooksPerPatience = 8;

bool in_own_tier(const KeyInfo& info) {
  return info.code == StatusCode::kOk && info.tiers != mask_of(Tier::shared);
}

/// Those within the first `keys` keys of a request, whose first key has the position `first`.
void add_hints_of(const proto::PromptFacts& facts, uint32_t first, size_t keys,
                  std::vector<HolderHint>* hints) {
  const int count = std::min(facts.hint_positions_size(), facts.hint_holders_size());
  for (int i = 0; i < count; ++i) {
    if (facts.hint_positions(i) >= keys) continue;
    hints->push_back({first + facts.hint_positions(i), NodeId{facts.hint_holders(i)}});
  }
}

/// What one node says about the first ones of some keys.
struct NodeInfos {
  uint32_t node = 0;
  std::span<const KeyInfo> infos;
};

/// Takes each key from the first node that has it in a tier of its own, or else in the shared tier.
ClusterSearch::Found first_holders(std::span<const NodeInfos> nodes, size_t keys) {
  ClusterSearch::Found found{std::vector<KeyInfo>(keys),
                             std::vector<uint32_t>(keys, ClusterSearch::kNoNode)};
  for (const bool shared : {false, true}) {
    for (const auto& [node, infos] : nodes) {
      for (size_t i = 0; i < infos.size(); ++i) {
        if (found.holders[i] != ClusterSearch::kNoNode || infos[i].code != StatusCode::kOk)
          continue;
        if (!shared && !in_own_tier(infos[i])) continue;
        found.holders[i] = node;
        found.infos[i] = infos[i];
      }
    }
  }
  return found;
}
}  // namespace

std::shared_ptr<ClusterSearch> ClusterSearch::start(const RoutingContext& context,
                                                    const ClientOp::Head& head, Query query,
                                                    std::function<void(ClusterSearch*)> done) {
  auto search = std::make_shared<ClusterSearch>(context, head, std::move(query));
  search->done_ = std::move(done);
  search->begin();
  return search;
}

ClusterSearch::ClusterSearch(const RoutingContext& context, const ClientOp::Head& head, Query query)
    : context_(context),
      head_(head),
      query_(std::move(query)),
      prompts_(query_.parts[0].block_tokens > 0),
      nodes_(context.nodes->list()),
      earlier_(earlier_turn()),
      first_keys_{0} {
  for (uint32_t part = 0; part < query_.parts.size(); ++part) {
    add_pieces(part);
    if (part == 0) lead_pieces_ = pieces_.size();
    first_keys_.push_back(first_keys_.back() + query_.parts[part].keys.size());
  }
  missing_ = first_keys_.back();
  found_.resize(missing_);
}

void ClusterSearch::add_pieces(uint32_t part) {
  const auto keys = static_cast<uint32_t>(query_.parts[part].keys.size());
  uint32_t first = 0;
  if (part > 1 && query_.parts[part - 1].ns == query_.parts[part].ns) {
    first = std::min(keys, kKeysPerRequestMax - pieces_.back().count);
    pieces_.back().count += first;
  }
  for (; first < keys; first += kKeysPerRequestMax) {
    pieces_.push_back({part, first, std::min(kKeysPerRequestMax, keys - first)});
  }
}

std::vector<ChunkKey> ClusterSearch::keys_of(const Piece& piece) const {
  std::vector<ChunkKey> keys;
  keys.reserve(piece.count);
  for (size_t part = piece.part; keys.size() < piece.count; ++part) {
    auto own = std::span(query_.parts[part].keys).subspan(part == piece.part ? piece.first : 0);
    own = own.first(std::min(own.size(), piece.count - keys.size()));
    keys.insert(keys.end(), own.begin(), own.end());
  }
  return keys;
}

void ClusterSearch::begin() {
  std::vector<Candidate>& candidates = nodes_.candidates;
  // If all nodes seem silent, the fault is more likely this client's.
  const bool none = std::none_of(candidates.begin(), candidates.end(),
                                 [](const Candidate& node) { return node.reachable; });
  for (uint32_t node = 0; node < candidates.size(); ++node) {
    const NodeSession& session = context_.operations->links().session(nodes_.slots[node]);
    candidates[node].reachable |= none || (query_.expects_keys && session.up());
  }
  for (const uint32_t slot : query_.avoided_slots) {
    if (const auto node = nodes_.index_of_slot(slot)) candidates[*node].reachable = false;
  }
  lead_.emplace(candidates, query_.parts[0].keys, expectations());
  advance();
}

/// While its home had no session, other clients may have stored the conversation elsewhere.
std::optional<EarlierTurn> ClusterSearch::earlier_turn() const {
  if (!query_.earlier) return std::nullopt;
  const std::optional<uint32_t> home = index_of(nodes_.candidates, query_.earlier->home);
  if (!home) return std::nullopt;
  const NodeSession& session = context_.operations->links().session(nodes_.slots[*home]);
  return session.epoch() == query_.earlier_session_epoch ? query_.earlier : std::nullopt;
}

std::vector<NodeId> ClusterSearch::named_holders() const {
  std::vector<NodeId> named(query_.place.holders.begin(), query_.place.holders.end());
  named.insert(named.end(), query_.probable_holders.begin(), query_.probable_holders.end());
  return named;
}

PromptSearch::Options ClusterSearch::expectations() {
  const std::vector<ChunkKey>& keys = query_.parts[0].keys;
  const std::vector<KeyPlace> known = context_.places->find(keys);
  const auto avoided = [this](uint32_t node) {
    const auto& slots = query_.avoided_slots;
    return std::find(slots.begin(), slots.end(), nodes_.slots[node]) != slots.end();
  };
  PromptSearch::Options options;
  const auto expect = [&](uint32_t node) {
    const NodeId id = nodes_.candidates[node].id;
    std::vector<NodeId>& ids = options.expected;
    if (std::find(ids.begin(), ids.end(), id) == ids.end()) ids.push_back(id);
  };
  for (const NodeId id : named_holders()) {
    const auto node = index_of(nodes_.candidates, id);
    if (node && !avoided(*node)) expect(*node);
  }
  options.expects_all = !options.expected.empty();
  options.expects_only = query_.expects_only && options.expects_all;
  options.earlier = earlier_;
  options.dispensable = query_.dispensable;
  options.unrelated = !prompts_;
  expected_.assign(keys.size(), kNoNode);
  std::optional<uint32_t> node;
  for (size_t i = 0; i < keys.size(); ++i) {
    const bool same = prompts_ && i > 0 && known[i].holder == known[i - 1].holder;
    if (!same) node = nodes_.index_of_slot(known[i].holder);
    if (!node && !prompts_) node = nodes_.owner_of(keys[i]);
    if (!node || avoided(*node)) continue;
    expected_[i] = *node;
    if (options.expected_keys == i) ++options.expected_keys;
    if (!same) expect(*node);
  }
  return options;
}

void ClusterSearch::ask(uint32_t node, size_t pieces) {
  Asked& asked = asked_[node];
  const NodeSession& session = context_.operations->links().session(nodes_.slots[node]);
  const bool cold = session.state() == NodeSession::State::idle || !session.was_up();
  asked.answer.node = node;
  asked.wanted = pieces;
  asked.unlikely = false;
  asked.infos.resize(pieces == pieces_.size() ? first_keys_.back() : first_keys_[1]);
  asked.since = context_.operations->loop()->now();
  asked.patience = context_.patience * (cold || !prompts_ ? kLongPatience : 1);
  send_more(node);
}

void ClusterSearch::send_more(uint32_t node) {
  Asked& asked = asked_[node];
  for (; asked.sent < asked.wanted && asked.sent - asked.answered < kPiecesInFlightMax;
       ++asked.sent) {
    const Piece& piece = pieces_[asked.sent];
    const SearchPart& part = query_.parts[piece.part];
    auto request = std::make_shared<proto::LookupRequest>();
    request->set_keys(pack_keys(keys_of(piece)));
    request->set_lease_ms(query_.lease_ms);
    request->set_uncounted(true);
    request->set_prompt(prompts_ && piece.part == 0 && nodes_.slots.size() > 1);
    request->set_tail_keys(tail_keys(piece));
    request->set_request(query_.request);
    if (query_.request) request->set_client(context_.client_number);
    if (const size_t next = piece.first + piece.count; next < part.keys.size()) {
      request->set_next(pack_keys({&part.keys[next], 1}));
    } else if (part.next) {
      request->set_next(pack_keys({&*part.next, 1}));
    }
    const auto whole = std::make_shared<proto::LookupReply>();
    ClientOp::Head head = head_;
    head.ns = part.ns;
    head.node = nodes_.slots[node];
    context_.operations->submit_part(
        make_search(std::move(request), whole), head,
        [self = shared_from_this(), node, piece, whole](Completion reply) {
          self->take(node, piece, std::move(reply), *whole);
        });
  }
}

/// The part with the first part's tail. It follows the runs and their cold parts.
std::optional<size_t> ClusterSearch::first_tail() const {
  const size_t part = query_.parts.size() > 1 && query_.parts[1].cold ? 2 : 1;
  return part < query_.parts.size() && query_.parts[part].tail ? std::optional(part) : std::nullopt;
}

/// LookupRequest::tail_keys of the piece.
uint32_t ClusterSearch::tail_keys(const Piece& piece) const {
  const SearchPart& part = query_.parts[piece.part];
  const bool has_it_whole = piece.first == 0 && piece.count >= part.keys.size();
  const bool is_wanted = piece.part == first_tail() && has_it_whole && nodes_.slots.size() > 1;
  return is_wanted ? static_cast<uint32_t>(part.keys.size()) : 0;
}

void ClusterSearch::add_tail(uint32_t node, size_t runs, std::span<const KeyInfo> chunks,
                             const proto::PromptFacts& facts) {
  if (over_ || asked_[node].hidden) return;
  TailAnswer tail{node, static_cast<uint32_t>(runs), {}, facts.forks()};
  std::ranges::transform(chunks, std::back_inserter(tail.held), in_own_tier);
  add_hints_of(facts, 0, chunks.size(), &tail.hints);
  lead_->add(std::move(tail));
}

void ClusterSearch::take(uint32_t node, const Piece& piece, Completion reply,
                         const proto::LookupReply& whole) {
  const proto::PromptFacts& facts = whole.prompt();
  Asked& asked = asked_[node];
  if (reply.status.ok() && piece.part == 0 && piece.first == 0) {
    context_.operations->links().session(nodes_.slots[node]).record_lookup(asked.since);
  }
  if (over_ || !asked.failure.ok()) return context_.operations->grants().release(reply.lease);
  if (!reply.status.ok()) {
    asked.failure = reply.status;
    return advance();
  }
  ++asked.answered;
  asked.overdue = asked.unlikely = false;
  if (reply.lease != kNoLease) asked.leases.push_back(reply.lease);
  if (piece.part == 0) asked.answer.link = link_to(node, facts);
  if (piece.part == 0 && piece.first == 0 && query_.request) {
    const bool avoided = asked.answer.link == LinkHealth::avoided;
    context_.operations->links().session(nodes_.slots[node]).set_avoided(avoided);
    asked.hidden = avoided && hides(reply.keys, facts);
  }
  // The engine then computes the blocks, and stores them on a node that delivers.
  if (asked.hidden) {
    for (KeyInfo& info : reply.keys) (info = {}).code = StatusCode::kNotFound;
  }
  const size_t first = first_keys_[piece.part] + piece.first;
  for (size_t i = 0; i < piece.count; ++i) {
    asked.infos[first + i] = reply.keys[i];
    if (reply.keys[i].code != StatusCode::kOk || found_[first + i]) continue;
    found_[first + i] = true;
    has_shared_copies_ |= prompts_ && !in_own_tier(reply.keys[i]);
    --missing_;
  }
  if (const uint32_t chunks = tail_keys(piece); chunks > 0 && whole.has_tail()) {
    add_tail(node, first_keys_[1], std::span(reply.keys).first(chunks), whole.tail());
  }
  if (piece.part == 0) {
    add_facts(piece, facts, &asked);
    if (++asked.lead_answered == lead_pieces_) {
      lead_->add(asked.answer);
      const auto has = [](const KeyInfo& info) { return info.code == StatusCode::kOk; };
      if (std::any_of(asked.infos.begin(), asked.infos.end(), has)) ask_holder(node);
    }
  }
  send_more(node);
  advance();
}

/// The node has answered for the first part, and has some keys.
void ClusterSearch::ask_holder(uint32_t node) {
  Asked& asked = asked_[node];
  if (asked.wanted < pieces_.size()) {
    asked.asked_again = true;
    ask(node, pieces_.size());
  }
  const std::vector<bool>& held = asked.answer.held;
  const auto depth = static_cast<size_t>(held.rend() - std::find(held.rbegin(), held.rend(), true));
  if (query_.chunks == nullptr || depth == 0 || depth == held.size()) return;
  if (asked.chunks == nullptr || !asked.chunks->was_asked_for(depth)) {
    asked.asked_again = true;
    ask_for_chunks(node, {depth, depth + 1});
  }
}

void ClusterSearch::ask_for_chunks(uint32_t node, RunRange runs) {
  if (runs.first == runs.end) return;
  const ChunkQuestion& question = *query_.chunks;
  const SearchPart& lead = query_.parts[0];
  const std::vector<ChunkMessage> messages = question.messages(runs);
  const auto answer = std::make_shared<ChunkAnswer>(runs, messages);
  asked_[node].chunks = answer;
  for (size_t message = 0; message < messages.size(); ++message) {
    auto request = std::make_shared<proto::LookupRequest>();
    request->set_lease_ms(query_.lease_ms);
    request->set_uncounted(true);
    const uint32_t chunks = nodes_.slots.size() > 1 ? question.tail_keys(messages[message]) : 0;
    request->set_tail_keys(chunks);
    if (chunks > 0 && query_.request) {
      request->set_request(true);
      request->set_client(context_.client_number);
    }
    std::vector<size_t> keys =
        question.write(messages[message], runs, lead.keys, request->mutable_chunks());
    const auto whole = std::make_shared<proto::LookupReply>();
    ClientOp::Head head = head_;
    head.ns = question.namespace_of(messages[message]);
    head.node = nodes_.slots[node];
    context_.operations->submit_part(
        make_chunk_search(std::move(request), lead.ns, std::move(keys), whole), head,
        [self = shared_from_this(), node, runs, answer, message, chunks, whole](Completion reply) {
          // Without an answer, the caller searches for the chunks by their keys.
          const bool has_run = reply.status.ok() && whole->has_run();
          if (has_run && chunks > 0 && whole->has_tail()) {
            const auto own = std::span(reply.keys).first(chunks);
            self->add_tail(node, runs.first + whole->run(), own, whole->tail());
          }
          const auto run = has_run ? std::optional(whole->run()) : std::nullopt;
          answer->take(message, run, std::move(reply.keys));
          self->take_chunks(node, reply.lease);
        });
  }
}

void ClusterSearch::take_chunks(uint32_t node, LeaseId lease) {
  if (over_ || !asked_[node].failure.ok()) return context_.operations->grants().release(lease);
  if (lease != kNoLease) chunk_leases_.push_back(lease);
  advance();
}

/// The node knows the reports of all clients of this host, but may not have the latest of this one.
LinkHealth ClusterSearch::link_to(uint32_t node, const proto::PromptFacts& facts) const {
  const bool slow = context_.operations->links().session(nodes_.slots[node]).slow();
  return static_cast<LinkHealth>(std::clamp(
      facts.link(), static_cast<uint32_t>(slow ? LinkHealth::doubtful : LinkHealth::good),
      static_cast<uint32_t>(LinkHealth::avoided)));
}

/// The number of pieces if no two parts shared one.
size_t ClusterSearch::unshared_pieces() const {
  size_t pieces = 0;
  for (const SearchPart& part : query_.parts) {
    pieces += (part.keys.size() + kKeysPerRequestMax - 1) / kKeysPerRequestMax;
  }
  return pieces;
}

/// For an avoided node, from its answer for the first keys. A delay that most nodes have is not
/// their own, and no other node would do better.
bool ClusterSearch::hides(std::span<const KeyInfo> keys, const proto::PromptFacts& facts) const {
  uint64_t bytes = 0;
  for (const KeyInfo& info : keys) bytes += info.code == StatusCode::kOk ? info.bytes : 0;
  if (bytes > 0 && bytes * unshared_pieces() <= facts.timely_bytes()) return false;
  size_t reachable = 0, avoided = 0;
  for (uint32_t node = 0; node < nodes_.slots.size(); ++node) {
    if (!nodes_.candidates[node].reachable) continue;
    ++reachable;
    avoided += context_.operations->links().session(nodes_.slots[node]).avoided() ? 1U : 0U;
  }
  return 2 * avoided <= reachable;
}

/// A node answers the pieces in their order.
void ClusterSearch::add_facts(const Piece& piece, const proto::PromptFacts& facts,
                              Asked* asked) const {
  NodeAnswer& answer = asked->answer;
  answer.held.resize(first_keys_[1]);
  for (size_t i = piece.first; i < piece.first + piece.count; ++i) {
    if (!in_own_tier(asked->infos[i])) continue;
    answer.held[i] = true;
    answer.forks = facts.forks();
    answer.load_us = std::max(answer.load_us, asked->infos[i].load_us);
  }
  answer.fill = query_.reads_fill ? facts.fill() : 0;
  if (query_.reads_fill && facts.has_pressure()) {
    const proto::PromptFacts::Pressure& its = facts.pressure();
    answer.pressure = {its.has_room(), its.turnover()};
    if (its.has_price()) answer.pressure->price = its.price();
  }
  if (piece.first == 0 && facts.has_claim_stamp()) asked->claim_stamp = facts.claim_stamp();
  if (piece.first == 0) answer.copies = std::max(facts.copies(), 1u);
  if (answer.hot == piece.first) answer.hot += std::min(facts.hot(), piece.count);
  add_hints_of(facts, piece.first, piece.count, &answer.hints);
}

/// Those of other hosts, while the home of the earlier turn has the found prefix in all parts.
void ClusterSearch::mark_needless_nodes() {
  if (!earlier_) return;
  const uint32_t home = *index_of(nodes_.candidates, earlier_->home);
  const auto is_other = [&](uint32_t node) {
    return node != home && !nodes_.candidates[node].local;
  };
  if (std::ranges::none_of(asked_, [&](const auto& its) { return is_other(its.first); })) return;
  const auto is_on_home = [&](size_t key) { return holds(home, key); };
  const bool home_suffices = lead_->home_suffices() && !lacks_other_parts(is_on_home);
  for (auto& [node, asked] : asked_) asked.needless = home_suffices && is_other(node);
}

void ClusterSearch::advance() {
  // Each node reports the shared tier's copies, but another one may have them in a faster tier.
  if (missing_ == 0 && !query_.request && !has_shared_copies_) return finish();
  mark_needless_nodes();
  const auto waits = [](const auto& entry) {
    return entry.second.waits() && !entry.second.overdue;
  };
  const auto holds_up_round = [&waits](const auto& entry) {
    return waits(entry) && !entry.second.asked_again;
  };
  if (std::any_of(asked_.begin(), asked_.end(), holds_up_round)) return;
  Loop* const loop = context_.operations->loop();
  if (loop->now() >= head_.deadline && !asked_.empty()) return finish();
  const std::vector<uint32_t> round = lead_->next_round();
  ask_round(round);
  const bool awaits_holders = std::any_of(asked_.begin(), asked_.end(), waits);
  if (round.empty() && !ask_for_other_parts(awaits_holders)) {
    const auto needed = [this](const auto& entry) {
      return entry.second.waits() && expected(entry.first);
    };
    if (!awaits_holders && std::none_of(asked_.begin(), asked_.end(), needed)) finish();
    return;
  }
  if (std::none_of(asked_.begin(), asked_.end(), waits)) return advance();
  confirming_ = false;
  if (nodes_.slots.size() == 1) return;
  loop->arm(&silence_, loop->now() + context_.patience / kLooksPerPatience);
}

void ClusterSearch::ask_round(std::span<const uint32_t> round) {
  for (const uint32_t node : round) {
    if (!asked_.contains(node)) ask_first_time(node);
  }
  if (round.empty() || lead_->depth() > 0 || !query_.on_unknown_prompt) return;
  const auto is_named = [this](uint32_t node) { return is_likely(node); };
  if (!has_answer_from_other_host() && std::ranges::any_of(round, is_named)) return;
  if (!std::exchange(has_told_unknown_prompt_, true)) query_.on_unknown_prompt();
}

/// Whether something says that the node has keys, before it has answered.
bool ClusterSearch::is_likely(uint32_t node) const {
  const Candidate& candidate = nodes_.candidates[node];
  return candidate.local || nodes_.slots.size() == 1 ||
         std::ranges::count(named_holders(), candidate.id) > 0 || lead_->was_named(node) ||
         query_.expects_only || std::ranges::find(expected_, node) != expected_.end();
}

bool ClusterSearch::has_answer_from_other_host() const {
  return std::ranges::any_of(lead_->answers(), [this](const NodeAnswer& answer) {
    return !nodes_.candidates[answer.node].local;
  });
}

void ClusterSearch::ask_first_time(uint32_t node) {
  const bool likely = is_likely(node);
  // The node may have the found prefix too, and a second question would be the third round trip.
  const bool is_second_trip = prompts_ && lead_->depth() > 0 && has_answer_from_other_host();
  const bool asks_all_parts = likely || is_second_trip;
  ask(node, asks_all_parts ? pieces_.size() : lead_pieces_);
  asked_[node].unlikely = !likely;
  if (!asks_all_parts || query_.chunks == nullptr) return;
  if (!likely) {
    const size_t depth = lead_->depth();
    return ask_for_chunks(node, {depth, std::min(depth + 1, first_keys_[1])});
  }
  const RunRange runs = earlier_
                            ? query_.chunks->runs_from(earlier_->keys, query_.earlier_prompt_runs)
                            : query_.chunks->last_runs();
  ask_for_chunks(node, runs);
}

/// The tokens of the first part's tail before its first missing chunk.
size_t ClusterSearch::stored_tail_tokens() const {
  const std::optional<size_t> tail = first_tail();
  if (!tail) return 0;
  size_t key = first_keys_[*tail];
  while (key < first_keys_[*tail + 1] && found_[key]) ++key;
  return (key - first_keys_[*tail]) * query_.parts[*tail].block_tokens;
}

/// Whether a further part lacks keys of the prefix that the first part has, with its tail.
bool ClusterSearch::lacks_other_parts(const std::function<bool(size_t key)>& has) const {
  const size_t tail_tokens = stored_tail_tokens();
  for (size_t p = 1; p < query_.parts.size(); ++p) {
    const SearchPart& part = query_.parts[p];
    if (part.cold || part.trailing > 0) continue;
    size_t count = part.keys_for(query_.parts[0], lead_->prefix());
    if (part.tail) count = std::min(count, tail_tokens / part.block_tokens);
    for (size_t i = 0; i < count; ++i) {
      if (!has(first_keys_[p] + i)) return true;
    }
  }
  return false;
}

/// Whether all runs are stored, and any node of a small cluster may have more of the tail. A save
/// without a lookup may put the tail on another node than the runs. The rest of a next turn is new.
bool ClusterSearch::may_lack_tail() const {
  if (nodes_.slots.size() > kAskAllNodesMax) return false;
  const std::optional<size_t> tail = first_tail();
  if (!tail || !lead_->found_all() || lead_->ended_at_home()) return false;
  const SearchPart& part = query_.parts[*tail];
  return stored_tail_tokens() < part.keys.size() * part.block_tokens;
}

/// A rank may have stored on another node than the first one did: after a failover, or as a client
/// before 0.2. `awaits_holders`: their answers may still bring such keys, but hardly the whole
/// tail. False: there is no node to ask.
bool ClusterSearch::ask_for_other_parts(bool awaits_holders) {
  const auto is_found = [this](size_t key) -> bool { return found_[key]; };
  const bool lacks = may_lack_tail() || (!awaits_holders && lacks_other_parts(is_found));
  bool asks = false;
  for (uint32_t node = 0; lacks && node < nodes_.slots.size(); ++node) {
    const auto known = asked_.find(node);
    const bool open =
        known == asked_.end()
            ? nodes_.candidates[node].reachable && nodes_.slots.size() <= kAskAllNodesMax
            : known->second.failure.ok() && !known->second.overdue &&
                  known->second.wanted < pieces_.size();
    if (open) ask(node, pieces_.size());
    asks |= open;
  }
  return asks;
}

bool ClusterSearch::expected(uint32_t node) const {
  if (query_.expects_keys) return missing_ > 0;
  const auto& named = query_.place.holders;
  if (missing_ > 0 &&
      std::find(named.begin(), named.end(), nodes_.candidates[node].id) != named.end()) {
    return true;
  }
  for (size_t i = 0; i < expected_.size(); ++i) {
    if (expected_[i] == node && !found_[i]) return true;
  }
  return false;
}

/// What a longer hit could save at most. The single chunks behind the first part are less than one
/// of its keys.
Nanos ClusterSearch::time_to_compute_missing() const {
  if (!query_.prefill.known()) return Nanos::max();
  const SearchPart& lead = query_.parts[0];
  const double begin = static_cast<double>(lead_->prefix()) * lead.block_tokens;
  const double end = static_cast<double>(lead.keys.size() + 1) * lead.block_tokens;
  const std::chrono::duration<double> time(query_.prefill.of_range(begin, end));
  return time < context_.patience * kLongPatience ? std::chrono::round<Nanos>(time) : Nanos::max();
}

void ClusterSearch::check_silent_nodes() {
  Operations& operations = *context_.operations;
  const Nanos now = operations.loop()->now();
  const bool second_look = std::exchange(confirming_, !confirming_);
  operations.loop()->arm(&silence_, now + context_.patience / kLooksPerPatience);
  if (!second_look) return;
  bool others = !lead_->answers().empty();  // that have answered, or can still be asked
  for (uint32_t node = 0; node < nodes_.slots.size(); ++node) {
    others |= nodes_.candidates[node].reachable && !asked_.contains(node);
  }
  const bool computing_is_faster =
      !lead_->answers().empty() && now - head_.submitted >= time_to_compute_missing();
  bool changed = false;
  for (auto& [node, asked] : asked_) {
    NodeSession& session = operations.links().session(nodes_.slots[node]);
    const Nanos silent = now - std::max(asked.since, session.last_heard());
    const bool is_late = silent >= asked.patience;
    const bool is_dispensable = asked.unlikely && computing_is_faster;
    if (!asked.waits() || asked.overdue || !(is_late || is_dispensable)) continue;
    session.expect_answer();
    if (!others) continue;
    if (!session.late()) operations.counters()->nodes_late.add();
    if (is_late) session.set_late();
    changed = asked.overdue = true;
  }
  if (changed) advance();
}

void ClusterSearch::cancel(const Status& why) {
  if (over_) return;
  status_ = why;
  finish();
}

void ClusterSearch::abandon() {
  cancel(error(StatusCode::kCancelled, "the lookup does not need this search"));
  if (done_) done_ = [](ClusterSearch*) {};
  context_.operations->grants().release(std::exchange(lease_, kNoLease));
}

void ClusterSearch::finish() {
  over_ = true;
  context_.operations->loop()->disarm(&silence_);
  for (auto& [node, asked] : asked_) {
    if (!asked.waits() || !asked.overdue) continue;
    asked.failure = error(StatusCode::kDeadlineExceeded, "it did not answer a lookup in time");
  }
  choose_holders();
  explain_missing_keys();
  std::vector<uint32_t> slow;
  for (const auto& [node, asked] : asked_) {
    nodes_.candidates[node].reachable = asked.failure.ok();
    if (asked.answer.link >= LinkHealth::slow) slow.push_back(node);
  }
  nodes_.spare_from_puts(slow);
  context_.operations->loop()->defer(
      [self = shared_from_this()] { std::exchange(self->done_, nullptr)(self.get()); });
}

/// Those that have answered for the first part, and have not failed since.
std::vector<uint32_t> ClusterSearch::nodes_in_reading_order() const {
  std::vector<uint32_t> nodes;
  for (const uint32_t answer : reading_order(nodes_.candidates, lead_->answers())) {
    const uint32_t node = lead_->answers()[answer].node;
    if (asked_.at(node).failure.ok()) nodes.push_back(node);
  }
  return nodes;
}

void ClusterSearch::choose_holders() {
  std::vector<NodeInfos> answers;
  for (const uint32_t node : nodes_in_reading_order())
    answers.push_back({node, asked_[node].infos});
  result_ = first_holders(answers, found_.size());
  NodeGrants& grants = context_.operations->grants();
  std::vector<LeaseId> leases = std::exchange(chunk_leases_, {});
  for (const auto& [node, asked] : asked_) {
    if (asked.leases.empty()) continue;
    const bool is_holder = std::ranges::find(result_.holders, node) != result_.holders.end();
    for (const LeaseId lease : asked.leases) {
      is_holder ? leases.push_back(lease) : grants.release(lease);
    }
  }
  lease_ = grants.bundle(std::move(leases));
  for (size_t p = 0; p < query_.parts.size() && status_.ok(); ++p) {
    std::vector<uint32_t> slots(query_.parts[p].keys.size(), kNoSlot);
    for (size_t i = 0; i < slots.size(); ++i) {
      const uint32_t node = result_.holders[first_keys_[p] + i];
      if (node != kNoNode) slots[i] = nodes_.slots[node];
    }
    context_.places->set_holders(query_.parts[p].keys, slots);
  }
}

void ClusterSearch::explain_missing_keys() {
  const auto failure_of = [this](uint32_t node) {
    const Status& why = asked_.at(node).failure;
    const std::string& name = context_.operations->links().session(nodes_.slots[node]).endpoint();
    return why.ok() ? why : error(why.code(), "node " + name + ": " + why.message());
  };
  const bool answered = std::any_of(asked_.begin(), asked_.end(),
                                    [](const auto& entry) { return entry.second.failure.ok(); });
  if (!answered) {
    status_.update(asked_.empty() ? error(StatusCode::kUnavailable, "no other node is reachable")
                                  : failure_of(asked_.begin()->first));
  }
  for (const auto& [node, asked] : asked_) {
    if (query_.expects_keys && missing_ > 0) status_.update(failure_of(node));
  }
  const StatusCode code = status_.ok() ? StatusCode::kNotFound : status_.code();
  for (size_t i = 0; i < result_.infos.size(); ++i) {
    if (result_.holders[i] != kNoNode) continue;
    result_.infos[i].code = code;
    if (prompts_ || i >= expected_.size() || expected_[i] == kNoNode) continue;
    const Status owner = failure_of(expected_[i]);
    if (owner.ok()) continue;
    result_.infos[i].code = owner.code();
    status_.update(owner);
  }
}

std::optional<uint64_t> ClusterSearch::claim_stamp(uint32_t node) const {
  const auto found = asked_.find(node);
  return found == asked_.end() ? std::nullopt : found->second.claim_stamp;
}

std::optional<std::vector<KeyInfo>> ClusterSearch::chunks_of(uint32_t node, size_t run) const {
  const auto found = asked_.find(node);
  if (found == asked_.end()) return std::nullopt;
  const Asked& asked = found->second;
  if (asked.chunks == nullptr || !asked.failure.ok() || asked.hidden) return std::nullopt;
  return asked.chunks->infos_of(run);
}

std::optional<ClusterSearch::Found> ClusterSearch::chunks_of(size_t run) const {
  std::vector<uint32_t> needed = nodes_behind(run);
  if (nodes_.slots.size() == 1) {
    needed = {0};
  } else if (run > 0) {
    // A former home has no chunks behind the runs that a later turn has stored elsewhere.
    const auto is_former = [&](uint32_t node) { return !holds_end(node, run); };
    if (run > query_.earlier_prompt_runs) std::erase_if(needed, is_former);
    needed.push_back(result_.holders[run - 1]);
  } else if (!earlier_ || !lead_->ended_at_home()) {
    return std::nullopt;  // any node may have the first chunks
  }
  std::map<uint32_t, std::vector<KeyInfo>> chunks;  // by node
  std::vector<NodeInfos> answers;
  for (const uint32_t node : nodes_in_reading_order()) {
    std::optional<std::vector<KeyInfo>> its = chunks_of(node, run);
    if (its) answers.push_back({node, chunks[node] = *std::move(its)});
  }
  const auto has_answered = [&chunks](uint32_t node) { return chunks.contains(node); };
  if (answers.empty() || !std::ranges::all_of(needed, has_answered)) return std::nullopt;
  return first_holders(answers, answers.front().infos.size());
}

/// Whether the node has the end of so many runs in some shard.
bool ClusterSearch::holds_end(uint32_t node, size_t runs) const {
  for (size_t p = 0; p < query_.parts.size(); ++p) {
    const SearchPart& part = query_.parts[p];
    if (part.tail || part.trailing > 0) continue;
    const size_t keys = part.keys_for(query_.parts[0], runs);
    if (keys > 0 && holds(node, first_keys_[p] + keys - 1)) return true;
  }
  return false;
}

std::vector<uint32_t> ClusterSearch::nodes_behind(size_t runs) const {
  std::vector<uint32_t> nodes;
  for (const auto& [node, asked] : asked_) {
    const bool is_home = earlier_ && earlier_->home == nodes_.candidates[node].id;
    if (is_home || (!asked.needless && holds_end(node, runs))) nodes.push_back(node);
  }
  return nodes;
}

bool ClusterSearch::holds(uint32_t node, size_t key) const {
  const auto found = asked_.find(node);
  return found != asked_.end() && key < found->second.infos.size() &&
         in_own_tier(found->second.infos[key]);
}
}  // namespace terrace
