#include "client/routing/routed_lookup.h"

#include <algorithm>
#include <bit>
#include <iterator>
#include <map>
#include <utility>

#include "base/limits.h"
#include "base/prefix_rule.h"
#include "client/routing/checkpoint_parts.h"
#include "client/routing/chunk_infos.h"
#include "client/routing/cluster_search.h"
#include "client/routing/prefix_copies.h"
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
void add_names(const SearchPart& lead, std::span<const SearchPart> parts, size_t names,
               proto::PromptUsed* message, std::vector<NamespaceId>* namespaces) {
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

/// Those with checkpoints come last.
std::span<const SearchPart> without_checkpoints(std::span<const SearchPart> parts) {
  return {parts.begin(), std::ranges::find_if(parts, &SearchPart::has_checkpoints)};
}

size_t count_keys(std::span<const SearchPart> parts) {
  size_t keys = 0;
  for (const SearchPart& part : parts) keys += part.keys.size();
  return keys;
}

class RoutedLookup final : public RoutedOp {
 public:
  RoutedLookup(std::vector<SearchPart> parts, std::vector<SearchPart> checkpoints,
               PromptOptions options, bool match)
      : runs_(std::move(parts)),
        checkpoints_(std::move(checkpoints), runs_.grid()),
        options_(std::move(options)),
        match_(match) {}
  void cancel(const Status& why) override {
    status_.update(why);
    (tail_search_ != nullptr ? tail_search_ : searches_.back())->cancel(why);
  }

 private:
  void on_start() override { search_for(next_search()); }

  /// Where the first part's stored prefix ends, as far as the searches have shown. 0 for a prompt
  /// without checkpoints.
  size_t hit_tokens() const {
    return checkpoints_.parts().empty() ? 0 : runs_.prefix_tokens(checkpoints_.first_token());
  }

  /// The run whose checkpoints the next search needs. The first search has those at the end.
  size_t run_of_checkpoints() const {
    const RunGrid grid = runs_.grid();
    if (searches_.empty() || checkpoints_.parts().empty()) return grid.runs;
    return std::min(hit_tokens() / grid.run_tokens, grid.runs);
  }

  /// Without the cold parts. Empty: the lookup is over.
  std::vector<SearchPart> next_search() {
    std::vector<SearchPart> parts = runs_.next_search();
    std::ranges::move(checkpoints_.ask_for(run_of_checkpoints()), std::back_inserter(parts));
    return parts;
  }

  bool remembers_turns() const {
    const SearchPart& lead = runs_.parts()[0];
    return lead.block_tokens > 0 && lead.trailing == 0 && !context().nodes->only_slot();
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
    query->earlier_prompt_runs = turn->chunks / lead_chunks();
    if (turn->has_single_run) query->dispensable = std::max(query->dispensable, keys);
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
  bool found_conversation() const { return searches_.front()->lead().found_conversation(); }

  std::vector<NodeId> holders_of_checkpoints() const {
    const ClusterSearch& search = *searches_.front();
    const size_t runs = std::min<size_t>(run_of_checkpoints(), search.lead().depth());
    std::vector<NodeId> holders;
    if (runs == 0) return holders;
    for (const uint32_t node : search.nodes_behind(runs)) {
      holders.push_back(search.nodes().candidates[node].id);
    }
    return holders;
  }

  /// Later searches begin at the holders that are known, and skip the nodes that have failed.
  ClusterSearch::Query query_for(std::vector<SearchPart> parts) {
    // The nodes would take checkpoints for the beginning of a prompt.
    const bool is_request = !options_.uncounted && !parts[0].has_checkpoints();
    ClusterSearch::Query query{std::move(parts), 0, is_request, options_.place};
    // Ranks that look up separately see different fills, and must still choose the same home.
    query.reads_fill = options_.seed == 0;
    // The library's own lookups ask for objects that no engine computes instead.
    if (options_.observer == nullptr && query.parts[0].block_tokens > 0) {
      query.prefill = context().measurements->prefill().times();
    }
    if (searches_.empty()) {
      query.dispensable = static_cast<uint32_t>(runs_.parts()[0].claimed / lead_chunks());
      add_earlier_turn(&query);
      query.chunks = ChunkQuestion::of(runs_.parts(), checkpoints_.parts(), runs_.grid());
      return query;
    }
    name_holders(searches_, &query.place);
    query.expects_only = found_conversation();
    if (query.parts.back().has_checkpoints()) query.probable_holders = holders_of_checkpoints();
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

  void take(const ChunkInfos& chunks) {
    operations().counters()->cold_missing.add(chunks.cold_missing);
    runs_.take(chunks.infos);
    checkpoints_.take(chunks.infos);
  }

  void searched(const ClusterSearch& search) {
    take(chunk_infos(search.parts(), search.infos(), options_.form));
    status_.update(search.status());
    if (!status_.ok() || operations().loop()->now() >= head().deadline) return conclude();
    std::vector<SearchPart> next = next_search();
    if (!next.empty() && !take_answered_chunks(next)) return search_for(std::move(next));
    std::optional<SearchPart> tail = runs_.stored_tail();
    if (!tail || search.nodes().slots.size() == 1 || found_conversation()) return conclude();
    // Only of the first part of a search do the nodes say whether many conversations share it.
    tail_search_ = ClusterSearch::start(context(), head(), query_for({*std::move(tail)}),
                                        [this](ClusterSearch*) { conclude(); });
  }

  /// The run whose chunks the second search asks for. Nullopt: it has those of several runs.
  std::optional<size_t> only_run_asked() const {
    if (searches_.size() > 1) return std::nullopt;
    if (checkpoints_.parts().empty()) return runs_.only_run_asked();
    const size_t run = run_of_checkpoints();
    const bool is_only = runs_.stored().empty() || runs_.only_run_asked() == run;
    return is_only ? std::optional(run) : std::nullopt;
  }

  /// Takes the result of the second search from the first one, if the holder of the last stored run
  /// has given it already.
  bool take_answered_chunks(const std::vector<SearchPart>& asked) {
    const ClusterSearch& search = *searches_.front();
    const std::optional<size_t> run = only_run_asked();
    const bool is_alone = search.nodes().slots.size() == 1;
    if (!run || (*run == 0 && !is_alone)) return false;
    const uint32_t holder = is_alone ? 0 : search.holders()[*run - 1];
    const std::optional<std::vector<KeyInfo>> answer = search.chunks_of(holder, *run);
    const std::vector<SearchPart> parts = with_cold_parts(asked, options_.form);
    if (!answer || answer->size() != count_keys(parts)) return false;

    const ChunkInfos chunks = chunk_infos(parts, *answer, options_.form);
    const auto single = std::span(chunks.infos).first(count_keys(without_checkpoints(asked)));
    const auto found = std::ranges::count(single, StatusCode::kOk, &KeyInfo::code);
    // A run that has all its chunks is no end of a turn.
    if (found > 0 && found == std::ssize(single)) return false;
    if (!is_alone) {
      // Single chunks behind a shared prefix choose the home, so the nodes must report their forks.
      if (found > 0 && search.lead().found_shared_prefix()) return false;
      if (!others_have_no_more(*run, *answer)) return false;
    }
    remember_holder(parts, *answer, search.nodes().slots[holder]);
    take(chunks);
    return true;
  }

  /// The home of a conversation gets a copy of its shared prefix. So nodes that lack the run before
  /// this one hardly have its chunks.
  bool others_have_no_more(size_t run, std::span<const KeyInfo> answer) const {
    const ClusterSearch& search = *searches_.front();
    const auto is_no_more = [](const KeyInfo& other, const KeyInfo& own) {
      return other.code != StatusCode::kOk || own.code == StatusCode::kOk;
    };
    return std::ranges::all_of(search.nodes_behind(run), [&](uint32_t node) {
      const std::optional<std::vector<KeyInfo>> its = search.chunks_of(node, run);
      return its && std::ranges::equal(*its, answer, is_no_more);
    });
  }

  void remember_holder(std::span<const SearchPart> parts, std::span<const KeyInfo> infos,
                       uint32_t holder_slot) {
    auto info = infos.begin();
    for (const SearchPart& part : parts) {
      std::vector<uint32_t> slots(part.keys.size());
      for (uint32_t& slot : slots) slot = (info++)->code == StatusCode::kOk ? holder_slot : kNoSlot;
      context().places->set_holders(part.keys, slots);
    }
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
    std::erase_if(later, [](const auto& each) {
      return !each->status().ok() || each->lead().depth() == 0 ||
             each->parts()[0].has_checkpoints();
    });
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
    chunks.bytes_saved += checkpoints_.bytes_saved(hit_tokens());
    // The library's own lookups ask for sizes. Their keys are no prompt.
    if (search.status().ok() && options_.observer == nullptr) place(search, chunks, &out);
    out.keys = merge_shards(runs_.parts(), std::move(out.keys));
    out.keys.insert(out.keys.end(), checkpoints_.infos().begin(), checkpoints_.infos().end());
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
      return report(search,
                    holder != ClusterSearch::kNoNode ? holder : nodes.owner_of(lead.keys[0]),
                    chunks, {});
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
    // Of the ranks that look up separately, only the first one counts the request.
    if (remembers_turns() && (!options_.uncounted || options_.seed != 0)) {
      const NodeSession& session = operations().links().session(nodes.slots[*plan.home]);
      context().turns->add(
          prompt(), {home_id, session.epoch(), lasting_chunks(*plan.home), runs_.has_single_run()});
    }
    if (options_.uncounted) return;
    const auto checkpoints = with_cold_parts(checkpoints_.used(hit_tokens()), options_.form);
    report(search, *plan.home, chunks, checkpoints);
    if (context().copy) copy_prefix(plan, home_id, checkpoints);
  }

  void copy_prefix(const PromptPlan& plan, NodeId home_id,
                   std::span<const SearchPart> checkpoints) {
    const auto start = [this](std::vector<CopyJob> jobs) {
      for (CopyJob& job : jobs) context().copy(std::move(job));
    };
    const ClusterSearch& search = *searches_.front();
    for (const PrefixCopy& copy : plan.copies) {
      start(prefix_copies(search, copy));
      start(checkpoint_copies(search, copy, checkpoints, *context().places));
    }
    for (const auto& single : lasting().subspan(1)) {
      const auto home = index_of(single->nodes().candidates, home_id);
      if (!home || !single->status().ok()) continue;
      start(prefix_copies(*single, {*home, single->lead().prefix()}));
    }
  }

  /// Tells the node about the request, so that it learns from it and counts it.
  void report(const ClusterSearch& search, uint32_t node, const ChunkInfos& chunks,
              std::span<const SearchPart> checkpoints) {
    const uint32_t slot = search.nodes().slots[node];
    const SearchPart& lead = search.parts()[0];
    const NodeSession& session = operations().links().session(slot);
    if (session.up() && !session.takes_prompts()) {
      proto::LookupRequest counted;
      counted.set_keys(pack_keys(
          std::span(lead.keys).first(std::min<size_t>(lead.keys.size(), kKeysPerRequestMax))));
      return operations().send_hint(lead.ns, slot, MessageKind::lookup_request, &counted);
    }
    size_t names = count_keys(checkpoints);
    for (const auto& each : lasting()) names += count_keys(without_checkpoints(each->parts()));
    proto::PromptUsed message;
    std::vector<NamespaceId> namespaces;
    for (const auto& each : lasting()) {
      add_names(each->parts()[0], without_checkpoints(each->parts()), names, &message, &namespaces);
    }
    add_names(lead, checkpoints, names, &message, &namespaces);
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
  CheckpointParts checkpoints_;
  const PromptOptions options_;
  const bool match_;
  Searches searches_;
  std::shared_ptr<ClusterSearch> tail_search_;
  Status status_;
};
}  // namespace

std::shared_ptr<RoutedOp> make_routed_lookup(std::vector<SearchPart> parts,
                                             const PromptOptions& options, SearchKind kind) {
  const auto first = std::ranges::find_if(parts, &SearchPart::has_checkpoints);
  std::vector<SearchPart> checkpoints(first, parts.end());
  parts.erase(first, parts.end());
  return std::make_shared<RoutedLookup>(std::move(parts), std::move(checkpoints), options,
                                        kind == SearchKind::match);
}
}  // namespace terrace
