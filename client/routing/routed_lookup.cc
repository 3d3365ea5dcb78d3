#include "client/routing/routed_lookup.h"

#include <algorithm>
#include <bit>
#include <map>
#include <utility>

#include "base/limits.h"
#include "base/prefix_rule.h"
#include "client/routing/chunk_infos.h"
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

/// Names the nodes that hold most keys.
void name_holders(const ClusterSearch& search, PromptPlace* place) {
  std::map<uint32_t, size_t> counts;
  for (const uint32_t node : search.holders()) ++counts[node];
  counts.erase(ClusterSearch::kNoNode);
  for (NodeId& id : place->holders) {
    const auto most =
        std::max_element(counts.begin(), counts.end(),
                         [](const auto& a, const auto& b) { return a.second < b.second; });
    if (most == counts.end()) return;
    id = search.nodes().candidates[most->first].id;
    counts.erase(most);
  }
}

class RoutedLookup final : public RoutedOp {
 public:
  RoutedLookup(std::vector<SearchPart> parts, PromptOptions options, bool match)
      : parts_(std::move(parts)), options_(std::move(options)), match_(match) {}
  void cancel(const Status& why) override { search_->cancel(why); }

 private:
  void on_start() override {
    ClusterSearch::Query query{std::move(parts_), static_cast<uint32_t>(options_.lease.count()),
                               !options_.uncounted, options_.place};
    // Ranks that look up separately see different fills, and must still choose the same home.
    query.reads_fill = options_.seed == 0;
    search_ = ClusterSearch::start(context(), head(), std::move(query),
                                   [this](ClusterSearch* search) { searched(*search); });
  }

  void searched(const ClusterSearch& search) {
    Completion out;
    out.status = search.status();
    ChunkInfos chunks = chunk_infos(search.parts(), search.infos(), options_.form);
    out.keys = chunks.infos;
    out.lease = search.lease();
    if (match_) apply_prefix_rule(search, &out);
    // A lease of chunks that do not make up a prefix has no use.
    if (match_ && out.longest == 0)
      operations().grants().release(std::exchange(out.lease, kNoLease));
    operations().counters()->misses.add(static_cast<uint64_t>(
        std::count_if(out.keys.begin(), out.keys.end(),
                      [](const KeyInfo& info) { return info.code == StatusCode::kNotFound; })));
    name_holders(search, &out.place);
    operations().counters()->cold_missing.add(chunks.cold_missing);
    if (match_) chunks.usable = out.longest;
    // The library's own lookups ask for sizes. Their keys are no prompt.
    if (search.status().ok() && options_.observer == nullptr) place(search, chunks, &out.place);
    finish(std::move(out));
  }

  void place(const ClusterSearch& search, const ChunkInfos& chunks, PromptPlace* out) {
    const NodeList& nodes = search.nodes();
    const SearchPart& lead = search.parts()[0];
    if (lead.block_tokens == 0) {
      if (options_.uncounted) return;
      const uint32_t holder = search.holders()[0];
      return report(
          search, holder != ClusterSearch::kNoNode ? holder : nodes.owner_of(lead.keys[0]), chunks);
    }
    const ChunkKey seed = options_.seed != 0 ? key_of_seed(options_.seed) : lead.keys.back();
    const PromptPlan plan = plan_prompt(nodes.candidates, lead.keys, search.lead(), seed);
    if (!plan.home) return;
    out->home = nodes.candidates[*plan.home].id;
    for (const SearchPart& part : search.parts()) {
      context().places->set_home(part.keys, nodes.slots[*plan.home]);
    }
    for (const HintToSend& hint : plan.hints) {
      operations().send_holder_hint(lead.ns, nodes.slots[hint.owner],
                                    {&lead.keys[hint.position], 1}, out->home);
    }
    if (options_.uncounted) return;
    report(search, *plan.home, chunks);
    if (!context().copy) return;
    for (const PrefixCopy& copy : plan.copies) ask_for(search, copy);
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
    const size_t blocks = std::clamp<size_t>(
        lead.keys.size() * kNamesPerPromptMax / search.infos().size(), 1, lead.keys.size());
    proto::PromptUsed message;
    std::vector<NamespaceId> namespaces;
    for (const SearchPart& part : search.parts()) {
      proto::PromptUsed::Part* const its = message.add_parts();
      namespaces.push_back(part.ns);
      its->set_trailing(part.trailing);
      its->set_cold(part.cold);
      const size_t count = std::min(part.keys_for(lead, blocks), kNamesPerPromptMax);
      for (const ChunkKey& key : std::span(part.keys).first(count)) {
        its->mutable_names()->append(reinterpret_cast<const char*>(key.digest.data()), kNameBytes);
      }
    }
    message.set_usable(chunks.usable);
    options_.form == KvForm::hot ? message.set_hot_blocks(chunks.coded)
                                 : message.set_exact_blocks(chunks.coded);
    message.set_bytes_saved(chunks.bytes_saved);
    uint32_t here = 0;
    while (here < message.usable() && search.holds(node, here)) ++here;
    message.set_here(here);
    for (size_t tier = 0; tier < kTierCount; ++tier) message.add_found(0);
    for (const KeyInfo& info : std::span(chunks.infos).first(blocks)) {
      const int tier = std::countr_zero(info.tiers);
      if (tier < message.found_size()) message.set_found(tier, message.found(tier) + 1);
    }
    message.set_prompt_tokens(options_.prompt_tokens);
    message.mutable_tags()->set_type(options_.type);
    message.mutable_tags()->set_turn(options_.turn);
    message.mutable_tags()->set_session(options_.session);
    operations().send_prompt_used(slot, std::move(namespaces), std::move(message));
  }

  std::vector<SearchPart> parts_;
  const PromptOptions options_;
  const bool match_;
  std::shared_ptr<ClusterSearch> search_;
};
}  // namespace

std::shared_ptr<RoutedOp> make_routed_lookup(std::vector<SearchPart> parts,
                                             const PromptOptions& options, SearchKind kind) {
  return std::make_shared<RoutedLookup>(std::move(parts), options, kind == SearchKind::match);
}
}  // namespace terrace
