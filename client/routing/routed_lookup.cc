#include "client/routing/routed_lookup.h"

#include <algorithm>
#include <bit>
#include <utility>

#include "base/limits.h"
#include "base/prefix_rule.h"
#include "client/routing/chunk_infos.h"
#include "client/routing/lookup_searches.h"
#include "client/routing/prefix_copies.h"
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

/// Cuts the ends of the parts if the prompt's `names` do not fit into one message.
void add_names(const SearchPart& lead, std::span<const SearchPart> parts, size_t names,
               proto::PromptUsed* message) {
  const size_t blocks =
      std::clamp<size_t>(lead.keys.size() * kNamesPerPromptMax / names, 1, lead.keys.size());
  for (const SearchPart& part : parts) {
    proto::PromptUsed::Part* const its = message->add_parts();
    its->set_namespace_id(static_cast<uint32_t>(part.ns));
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

/// Each of `objects` has one key.
void add_missed(std::span<const SearchPart> objects, proto::PromptUsed* message) {
  const size_t count = std::min<size_t>(objects.size(), kKeysPerRequestMax);
  for (const SearchPart& object : objects.first(count)) {
    proto::PromptUsed::Missed* const missed = message->add_missed();
    missed->set_namespace_id(static_cast<uint32_t>(object.ns));
    missed->set_key(pack_keys(object.keys));
  }
}

class RoutedLookup final : public RoutedOp {
 public:
  RoutedLookup(std::vector<SearchPart> parts, std::vector<SearchPart> checkpoints,
               PromptOptions options, bool match)
      : options_(std::move(options)),
        match_(match),
        searches_(std::move(parts), std::move(checkpoints), options_) {}
  void cancel(const Status& why) override { searches_.cancel(why); }

 private:
  void on_start() override {
    if (remembers_turns()) earlier_ = context().turns->find(prompt());
    searches_.start(context(), head(), earlier_, [this] { conclude(); });
  }

  bool remembers_turns() const {
    const SearchPart& lead = runs_.parts()[0];
    return lead.block_tokens > 0 && lead.trailing == 0 && !context().nodes->only_slot();
  }

  EarlierTurns::Prompt prompt() {
    const SearchPart& lead = runs_.parts()[0];
    return {lead.keys.size(), lead.runs.info == nullptr ? 1 : lead.runs.info->run_chunks,
            [this](size_t chunk) { return searches_.key_at(chunk); }};
  }

  /// The chunks of the prompt's first part before the first missing one.
  size_t prefix_chunks() const {
    const auto chunks = std::span(runs_.infos()).first(runs_.parts()[0].keys.size());
    const auto is_missing = [](const KeyInfo& info) { return info.code != StatusCode::kOk; };
    return static_cast<size_t>(std::ranges::find_if(chunks, is_missing) - chunks.begin());
  }

  /// As EarlierTurns::Turn::stored_chunks. `continues_chunks`: the stored part ends in single
  /// chunks of this conversation, on its home.
  size_t lasting_chunks(uint32_t home, bool continues_chunks) const {
    const PromptSearch& lead = searches_.first().lead();
    const size_t each = searches_.lead_chunks();
    if (lead.found_conversation() && searches_.first().holds(home, lead.depth() - 1)) {
      return lead.depth() * each;
    }
    if (continues_chunks && !runs_.has_single_run() && prefix_chunks() > 0) return prefix_chunks();
    const size_t chunks = runs_.parts()[0].keys.size();
    return lead.found_all() ? chunks : chunks / each * each;
  }

  void remember_turn(uint32_t home, const std::optional<LookupSearches::Chunks>& last) {
    const ClusterSearch& search = searches_.first();
    // It may be the beginning of many prompts, each of which would ask its home in vain.
    if (earlier_ && !search.lead().ended_at_home()) context().turns->forget(prompt(), *earlier_);
    const bool is_shared = (last ? last->search : search.lead()).found_shared_prefix();
    if (is_shared && prefix_chunks() == runs_.parts()[0].keys.size()) return;
    const NodeId id = search.nodes().candidates[home].id;
    const auto has_last_chunk = [&](const NodeAnswer& answer) {
      return last->nodes.candidates[answer.node].id == id && answer.held[last->search.depth() - 1];
    };
    const bool continues_chunks =
        last && !is_shared && std::ranges::any_of(last->search.answers(), has_last_chunk);
    const NodeSession& session = operations().links().session(search.nodes().slots[home]);
    context().turns->add(prompt(), {id, session.epoch(), lasting_chunks(home, continues_chunks),
                                    runs_.has_single_run()});
  }

  /// Of the chunks of the prompt's first part.
  double stored_share() const {
    const auto& infos = runs_.infos();
    const auto chunks = std::span(infos).first(runs_.parts()[0].keys.size());
    const auto stored = std::ranges::count(chunks, StatusCode::kOk, &KeyInfo::code);
    return static_cast<double>(stored) / static_cast<double>(chunks.size());
  }

  /// The last stored chunk of a prompt chooses its home, and its other holders learn of that.
  std::optional<uint32_t> home_by_chunks(const LookupSearches::Chunks& last, const ChunkKey& seed) {
    const std::vector<Candidate>& nodes = last.nodes.candidates;
    const auto home = choose_home(nodes, last.search, last.keys.size(), seed, stored_share());
    if (!home) return std::nullopt;
    for (const HintToSend& hint : forwarding_hints(last.keys.size(), last.search, *home)) {
      operations().send_holder_hint(runs_.parts()[0].ns, last.nodes.slots[hint.owner],
                                    {&last.keys[hint.position], 1}, nodes[*home].id);
    }
    return index_of(searches_.first().nodes().candidates, nodes[*home].id);
  }

  void conclude() {
    const ClusterSearch& search = searches_.first();
    Completion out;
    out.status = searches_.status();
    // These infos include the cold parts already.
    ChunkInfos chunks = chunk_infos(runs_.parts(), runs_.infos(), KvForm::hot);
    out.keys = std::move(chunks.infos);
    out.runs = runs_.stored();
    for (const auto& each : searches_.all())
      out.lease = operations().grants().bundle({out.lease, each->lease()});
    remember_holders_of_runs(search);
    if (match_) apply_prefix_rule(search, &out);
    // A lease of chunks that do not make up a prefix has no use.
    if (match_ && out.longest == 0)
      operations().grants().release(std::exchange(out.lease, kNoLease));
    operations().counters()->misses.add(static_cast<uint64_t>(
        std::count_if(out.keys.begin(), out.keys.end(),
                      [](const KeyInfo& info) { return info.code == StatusCode::kNotFound; })));
    searches_.name_holders(&out.place);
    if (match_) chunks.usable = out.longest;
    chunks.bytes_saved += checkpoints_.bytes_saved(searches_.hit_tokens());
    // The library's own lookups ask for sizes. Their keys are no prompt.
    if (search.status().ok() && options_.observer == nullptr) place(search, chunks, &out);
    out.keys = merge_shards(runs_.parts(), std::move(out.keys));
    out.keys.insert(out.keys.end(), checkpoints_.infos().begin(), checkpoints_.infos().end());
    finish(std::move(out));
  }

  /// Client::estimate() asks for the node of each chunk. Named chunks have the key of their run.
  void remember_holders_of_runs(const ClusterSearch& search) {
    const size_t each = searches_.lead_chunks();
    if (each == 1 || search.nodes().slots.size() == 1 || runs_.parts()[0].named) return;
    for (size_t run = 0; run < runs_.stored().size(); ++run) {
      if (!runs_.stored()[run]) continue;
      context().places->set_holders(std::span(runs_.parts()[0].keys).subspan(run * each, each),
                                    std::vector(each, search.nodes().slots[search.holders()[run]]));
    }
  }

  /// The searches whose objects the prompt goes on using.
  std::span<const std::shared_ptr<ClusterSearch>> lasting() const {
    return searches_.all().first(runs_.has_single_run() ? searches_.all().size() : 1);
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
                                             : searches_.key_at(runs_.parts()[0].keys.size() - 1);
    const std::optional<LookupSearches::Chunks> last = searches_.last_chunks();
    const std::optional<uint32_t> home = last ? home_by_chunks(*last, seed) : std::nullopt;
    const PromptPlan plan = plan_prompt(nodes.candidates, lead.keys, search.lead(), seed, home);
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
      remember_turn(*plan.home, last);
    }
    if (options_.uncounted) return;
    const auto checkpoints =
        with_cold_parts(checkpoints_.used(searches_.hit_tokens()), options_.form);
    report(search, *plan.home, chunks, checkpoints);
    if (context().copy) copy_prefix(plan, home_id, checkpoints);
  }

  void copy_prefix(const PromptPlan& plan, NodeId home_id,
                   std::span<const SearchPart> checkpoints) {
    const auto start = [this](std::vector<CopyJob> jobs) {
      for (CopyJob& job : jobs) context().copy(std::move(job));
    };
    const ClusterSearch& search = searches_.first();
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
    for (const auto& each : lasting()) names += count_keys(chunk_parts(each->parts()));
    proto::PromptUsed message;
    for (const auto& each : lasting()) {
      add_names(each->parts()[0], chunk_parts(each->parts()), names, &message);
    }
    add_names(lead, checkpoints, names, &message);
    add_missed(searches_.missed_objects(chunks.usable), &message);
    const size_t blocks = message.parts(0).names().size() / kNameBytes;
    const uint32_t run_chunks = searches_.lead_chunks();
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
    operations().send_prompt_used(slot, std::move(message));
  }

  const PromptOptions options_;
  const bool match_;
  LookupSearches searches_;
  const PromptRuns& runs_ = searches_.runs();
  const CheckpointParts& checkpoints_ = searches_.checkpoints();
  std::optional<EarlierTurns::Turn> earlier_;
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
