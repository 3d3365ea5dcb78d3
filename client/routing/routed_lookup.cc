#include "client/routing/routed_lookup.h"

#include <algorithm>
#include <bit>
#include <map>
#include <utility>

#include "base/limits.h"
#include "base/prefix_rule.h"
#include "client/routing/chunk_infos.h"
#include "client/routing/cluster_search.h"
#include "client/routing/prompt_runs.h"
#include "cluster/placement.h"
#include "proto/data.pb.h"

namespace terrace {
namespace {

constexpr size_t kNameBytes = 8;
constexpr size_t kNamesPerPromptMax = 120'000;  // in one message

void apply_prefix_rule(const ClusterSearch& search, Completion* out) {
  const size_t chunks = search.parts()[0].keys.size();
  std::vector<GroupPresence> groups;
  for (size_t p = 0; p < search.parts().size(); ++p) {
    groups.push_back({std::vector<bool>(chunks), search.parts()[p].trailing});
    for (size_t i = 0; i < chunks; ++i) {
      groups[p].present[i] = out->keys[p * chunks + i].code == StatusCode::kOk;
    }
  }
  out->restorable = restorable_prefixes(groups);
  out->longest = longest_prefix(out->restorable);
  out->keys.resize(chunks);
}

using Searches = std::vector<std::shared_ptr<ClusterSearch>>;

/// Names the nodes that hold most keys.
void name_holders(const Searches& searches, PromptPlace* place) {
  std::map<NodeId, size_t> counts;
  for (const auto& search : searches) {
    for (const uint32_t node : search->holders()) {
      if (node != ClusterSearch::kNoNode) ++counts[search->nodes().candidates[node].id];
    }
  }
  for (NodeId& id : place->holders) {
    const auto most =
        std::max_element(counts.begin(), counts.end(),
                         [](const auto& a, const auto& b) { return a.second < b.second; });
    if (most == counts.end()) return;
    id = most->first;
    counts.erase(most);
  }
}

/// Cuts the ends of the parts if the prompt's `names` do not fit into one message.
void add_names(std::span<const SearchPart> parts, size_t names, proto::PromptUsed* message,
               std::vector<NamespaceId>* namespaces) {
  const SearchPart& lead = parts[0];
  const size_t blocks =
      std::clamp<size_t>(lead.keys.size() * kNamesPerPromptMax / names, 1, lead.keys.size());
  for (const SearchPart& part : parts) {
    proto::PromptUsed::Part* const its = message->add_parts();
    namespaces->push_back(part.ns);
    its->set_trailing(part.trailing);
    its->set_cold(part.cold);
    its->set_tail(part.tail || part.first > 0);  // the node places a tail at the end of the prompt
    its->set_first(part.first);
    const size_t count = std::min(part.keys_for(lead, blocks), kNamesPerPromptMax);
    for (const ChunkKey& key : std::span(part.keys).first(count)) {
      its->mutable_names()->append(reinterpret_cast<const char*>(key.digest.data()), kNameBytes);
    }
  }
}

class RoutedLookup final : public RoutedOp {
 public:
  RoutedLookup(std::vector<SearchPart> parts, PromptOptions options, bool match)
      : runs_(std::move(parts)), options_(std::move(options)), match_(match) {}
  void cancel(const Status& why) override {
    status_.update(why);
    (tail_search_ != nullptr ? tail_search_ : searches_.back())->cancel(why);
  }

 private:
  void on_start() override { search_for(runs_.next_search()); }

  /// Ranks that look up separately remember different turns, and must still choose the same home.
  bool remembers_turns() const {
    const SearchPart& lead = runs_.parts()[0];
    return options_.seed == 0 && lead.block_tokens > 0 && lead.trailing == 0 &&
           !context().nodes->only_slot();
  }

  EarlierTurns::Prompt prompt() {
    return {runs_.parts()[0].keys.size(), lead_chunks(),
            [this](size_t chunk) { return *runs_.key_at(0, chunk); }};
  }

  void add_earlier_turn(ClusterSearch::Query* query) {
    if (!remembers_turns()) return;
    const std::optional<EarlierTurns::Turn> turn = context().turns->find(prompt());
    if (!turn) return;
    const auto keys = static_cast<uint32_t>(turn->stored_chunks / lead_chunks());
    if (keys == 0) return;
    query->earlier = EarlierTurn{turn->home, keys};
    query->earlier_session_epoch = turn->session_epoch;
  }

  /// As EarlierTurns::Turn::stored_chunks.
  size_t lasting_chunks(uint32_t home) const {
    const ClusterSearch& search = *searches_.front();
    const size_t depth = search.lead().depth();
    const bool has_conversation =
        search.lead().found_conversation() && search.holds(home, depth - 1);
    return has_conversation ? depth * lead_chunks() : runs_.parts()[0].keys.size();
  }

  /// The first search has found the runs of one conversation. Their holders have its chunks too.
  bool found_conversation() const {
    return lead_chunks() > 1 && searches_.front()->lead().found_conversation();
  }

  /// Later searches begin at the holders that are known, and skip the nodes that have failed.
  ClusterSearch::Query query_for(std::vector<SearchPart> parts) {
    ClusterSearch::Query query{std::move(parts), 0, !options_.uncounted, options_.place};
    // Ranks that look up separately see different fills, and must still choose the same home.
    query.reads_fill = options_.seed == 0;
    // The library's own lookups ask for objects that no engine computes instead.
    if (options_.observer == nullptr && query.parts[0].block_tokens > 0) {
      query.prefill = context().measurements->prefill().times();
    }
    if (searches_.empty()) {
      add_earlier_turn(&query);
      query.chunks = ChunkQuestion::of(runs_.parts());
      return query;
    }
    name_holders(searches_, &query.place);
    query.expects_only = found_conversation();
    const NodeList& nodes = searches_.back()->nodes();
    for (size_t node = 0; node < nodes.slots.size(); ++node) {
      if (!nodes.candidates[node].reachable) query.avoided_slots.push_back(nodes.slots[node]);
    }
    return query;
  }

  void search_for(std::vector<SearchPart> parts) {
    ClusterSearch::Query query = query_for(with_cold_parts(std::move(parts), options_.form));
    query.lease_ms = static_cast<uint32_t>(options_.lease.count());
    searches_.push_back(ClusterSearch::start(context(), head(), std::move(query),
                                             [this](ClusterSearch* search) { searched(*search); }));
  }

  void searched(const ClusterSearch& search) {
    const ChunkInfos chunks = chunk_infos(search.parts(), search.infos(), options_.form);
    operations().counters()->cold_missing.add(chunks.cold_missing);
    runs_.take(chunks.infos);
    status_.update(search.status());
    if (!status_.ok() || operations().loop()->now() >= head().deadline) return conclude();
    std::vector<SearchPart> next = runs_.next_search();
    if (!next.empty() && !take_answered_chunks(next)) return search_for(std::move(next));
    std::optional<SearchPart> tail = runs_.stored_tail();
    if (!tail || search.nodes().slots.size() == 1 || found_conversation()) return conclude();
    // Only of the first part of a search do the nodes say whether many conversations share it.
    tail_search_ = ClusterSearch::start(context(), head(), query_for({*std::move(tail)}),
                                        [this](ClusterSearch*) { conclude(); });
  }

  /// Takes the result of the second search from the first one, if the conversation's holder has
  /// given it already. A run that has all its chunks is no end of a turn, and needs the search.
  bool take_answered_chunks(std::span<const SearchPart> parts) {
    const ClusterSearch& search = *searches_.front();
    const std::optional<size_t> run = runs_.only_run_asked();
    const bool is_alone = search.nodes().slots.size() == 1;
    if (!run || !(is_alone || (*run > 0 && found_conversation()))) return false;
    const uint32_t holder = is_alone ? 0 : search.holders()[*run - 1];
    const ChunkAnswer* const answer = search.chunks_of(holder);
    if (answer == nullptr || answer->run != *run) return false;
    const auto is_found = [](const KeyInfo& info) { return info.code == StatusCode::kOk; };
    if (std::ranges::all_of(answer->infos, is_found)) return false;
    auto info = answer->infos.begin();
    for (const SearchPart& part : parts) {
      std::vector<uint32_t> slots(part.keys.size());
      for (uint32_t& slot : slots)
        slot = is_found(*info++) ? search.nodes().slots[holder] : kNoSlot;
      context().places->set_holders(part.keys, slots);
    }
    runs_.take(answer->infos);
    return true;
  }

  /// Of the chunks of the prompt's first part.
  double stored_share() const {
    const auto& infos = runs_.infos();
    const auto chunks = std::span(infos).first(runs_.parts()[0].keys.size());
    const auto stored = std::ranges::count(chunks, StatusCode::kOk, &KeyInfo::code);
    return static_cast<double>(stored) / static_cast<double>(chunks.size());
  }

  /// The last stored chunk of a prompt chooses its home. Nullopt: the first search has that chunk.
  std::optional<uint32_t> home_by_chunks(const ChunkKey& seed) const {
    Searches later(searches_.begin() + 1, searches_.end());
    if (tail_search_ != nullptr) later.push_back(tail_search_);
    std::erase_if(
        later, [](const auto& each) { return !each->status().ok() || each->lead().depth() == 0; });
    if (later.empty() || !runs_.ends_in_chunks()) return std::nullopt;
    const ClusterSearch& last = *later.back();
    const std::vector<Candidate>& nodes = last.nodes().candidates;
    const size_t keys = last.parts()[0].keys.size();
    const auto home = choose_home(nodes, last.lead(), keys, seed, stored_share());
    return home ? index_of(searches_.front()->nodes().candidates, nodes[*home].id) : std::nullopt;
  }

  void conclude() {
    const ClusterSearch& search = *searches_.front();
    Completion out;
    out.status = status_;
    // These infos include the cold parts already.
    ChunkInfos chunks = chunk_infos(runs_.parts(), runs_.infos(), KvForm::hot);
    out.keys = std::move(chunks.infos);
    out.runs = runs_.stored();
    for (const auto& each : searches_)
      out.lease = operations().grants().bundle({out.lease, each->lease()});
    remember_holders_of_runs(search);
    if (match_) apply_prefix_rule(search, &out);
    // A lease of chunks that do not make up a prefix has no use.
    if (match_ && out.longest == 0)
      operations().grants().release(std::exchange(out.lease, kNoLease));
    operations().counters()->misses.add(static_cast<uint64_t>(
        std::count_if(out.keys.begin(), out.keys.end(),
                      [](const KeyInfo& info) { return info.code == StatusCode::kNotFound; })));
    name_holders(searches_, &out.place);
    if (match_) chunks.usable = out.longest;
    // The library's own lookups ask for sizes. Their keys are no prompt.
    if (search.status().ok() && options_.observer == nullptr) place(search, chunks, &out);
    out.keys = merge_shards(runs_.parts(), std::move(out.keys));
    finish(std::move(out));
  }

  /// The chunks of the prompt's first part for each key that the first search has of it.
  uint32_t lead_chunks() const {
    const auto& runs = runs_.parts()[0].runs.info;
    return runs == nullptr || runs_.stored().empty() ? 1 : runs->run_chunks;
  }

  /// Client::estimate() asks for the node of each chunk. Named chunks have the key of their run.
  void remember_holders_of_runs(const ClusterSearch& search) {
    const size_t each = lead_chunks();
    if (each == 1 || search.nodes().slots.size() == 1 || runs_.parts()[0].named) return;
    for (size_t run = 0; run < runs_.stored().size(); ++run) {
      if (!runs_.stored()[run]) continue;
      context().places->set_holders(std::span(runs_.parts()[0].keys).subspan(run * each, each),
                                    std::vector(each, search.nodes().slots[search.holders()[run]]));
    }
  }

  /// The searches whose objects the prompt goes on using.
  std::span<const std::shared_ptr<ClusterSearch>> lasting() const {
    return std::span(searches_).first(runs_.has_single_run() ? searches_.size() : 1);
  }

  void place(const ClusterSearch& search, const ChunkInfos& chunks, Completion* out) {
    const NodeList& nodes = search.nodes();
    const SearchPart& lead = search.parts()[0];
    if (lead.block_tokens == 0) {
      if (options_.uncounted) return;
      const uint32_t holder = search.holders()[0];
      return report(
          search, holder != ClusterSearch::kNoNode ? holder : nodes.owner_of(lead.keys[0]), chunks);
    }
    const ChunkKey seed = options_.seed != 0 ? key_of_seed(options_.seed)
                                             : *runs_.key_at(0, runs_.parts()[0].keys.size() - 1);
    const PromptPlan plan =
        plan_prompt(nodes.candidates, lead.keys, search.lead(), seed, home_by_chunks(seed));
    if (!plan.home) return;
    const NodeId home_id = nodes.candidates[*plan.home].id;
    out->place.home = home_id;
    out->claim_stamp = search.claim_stamp(*plan.home);
    for (const SearchPart& part : search.parts()) {
      context().places->set_home(part.keys, nodes.slots[*plan.home]);
    }
    for (const HintToSend& hint : plan.hints) {
      operations().send_holder_hint(lead.ns, nodes.slots[hint.owner],
                                    {&lead.keys[hint.position], 1}, home_id);
    }
    if (options_.uncounted) return;
    if (remembers_turns()) {
      const NodeSession& session = operations().links().session(nodes.slots[*plan.home]);
      context().turns->add(prompt(), {home_id, session.epoch(), lasting_chunks(*plan.home)});
    }
    report(search, *plan.home, chunks);
    if (!context().copy) return;
    for (const PrefixCopy& copy : plan.copies) ask_for(search, copy);
    for (const auto& single : lasting().subspan(1)) {
      const auto home = index_of(single->nodes().candidates, home_id);
      if (home && single->status().ok()) ask_for(*single, {*home, single->lead().prefix()});
    }
  }

  void ask_for(const ClusterSearch& search, const PrefixCopy& copy) {
    const std::vector<Candidate>& nodes = search.nodes().candidates;
    for (size_t p = 0; p < search.parts().size(); ++p) {
      const SearchPart& part = search.parts()[p];
      std::vector<CopyJob> jobs;  // in the order of the prompt
      for (size_t i = 0, end = part.keys_for(search.parts()[0], copy.blocks); i < end; ++i) {
        const size_t key = search.first_key(p) + i;
        const uint32_t from = search.holders()[key];
        if (!search.holds(from, key) || search.holds(copy.to, key)) continue;
        auto job = std::find_if(jobs.begin(), jobs.end(),
                                [&](const CopyJob& each) { return each.from == nodes[from].id; });
        if (job == jobs.end()) {
          job = jobs.insert(
              job, {part.ns, {}, nodes[from].id, nodes[copy.to].id, nodes[from].takes_puts});
        }
        job->keys.push_back(part.keys[i]);
      }
      for (CopyJob& job : jobs) context().copy(std::move(job));
    }
  }

  /// Tells the node about the request, so that it learns from it and counts it.
  void report(const ClusterSearch& search, uint32_t node, const ChunkInfos& chunks) {
    const uint32_t slot = search.nodes().slots[node];
    const SearchPart& lead = search.parts()[0];
    const NodeSession& session = operations().links().session(slot);
    if (session.up() && !session.takes_prompts()) {
      proto::LookupRequest counted;
      counted.set_keys(pack_keys(
          std::span(lead.keys).first(std::min<size_t>(lead.keys.size(), kKeysPerRequestMax))));
      return operations().send_hint(lead.ns, slot, MessageKind::lookup_request, &counted);
    }
    size_t names = 0;
    for (const auto& each : lasting()) names += each->infos().size();
    proto::PromptUsed message;
    std::vector<NamespaceId> namespaces;
    for (const auto& each : lasting()) add_names(each->parts(), names, &message, &namespaces);
    const size_t blocks = message.parts(0).names().size() / kNameBytes;
    const uint32_t run_chunks = lead_chunks();
    message.set_usable(chunks.usable / run_chunks);
    if (run_chunks > 1) {
      message.set_run_blocks(run_chunks);
      message.set_asked_blocks(static_cast<uint32_t>(runs_.parts()[0].keys.size()));
      message.set_usable_blocks(chunks.usable);
    }
    options_.form == KvForm::hot ? message.set_hot_blocks(chunks.coded)
                                 : message.set_exact_blocks(chunks.coded);
    message.set_bytes_saved(chunks.bytes_saved);
    uint32_t here = 0;
    // Single chunks in place of a run count as here, because the home gets a copy.
    const auto is_here = [&](uint32_t key) {
      if (key < runs_.parts()[0].claimed / run_chunks) return true;
      return search.holds(node, key) || (run_chunks > 1 && !runs_.stored()[key]);
    };
    while (here < std::min<size_t>(message.usable(), lead.keys.size()) && is_here(here)) ++here;
    message.set_here(here);
    for (size_t tier = 0; tier < kTierCount; ++tier) message.add_found(0);
    for (size_t block = 0; block < blocks; ++block) {
      const int tier = std::countr_zero(runs_.infos()[block * run_chunks].tiers);
      if (tier < message.found_size()) message.set_found(tier, message.found(tier) + 1);
    }
    message.set_client(context().client_number);
    message.set_prompt_tokens(options_.prompt_tokens);
    message.mutable_tags()->set_type(options_.type);
    message.mutable_tags()->set_turn(options_.turn);
    message.mutable_tags()->set_session(options_.session);
    operations().send_prompt_used(slot, std::move(namespaces), std::move(message));
  }

  PromptRuns runs_;
  const PromptOptions options_;
  const bool match_;
  Searches searches_;
  std::shared_ptr<ClusterSearch> tail_search_;
  Status status_;
};
}  // namespace

std::shared_ptr<RoutedOp> make_routed_lookup(std::vector<SearchPart> parts,
                                             const PromptOptions& options, SearchKind kind) {
  return std::make_shared<RoutedLookup>(std::move(parts), options, kind == SearchKind::match);
}
}  // namespace terrace
