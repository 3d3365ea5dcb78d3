#include "client/routing/lookup_searches.h"

#include <algorithm>
#include <iterator>
#include <map>
#include <utility>

#include "client/routing/chunk_infos.h"

namespace terrace {
namespace {

std::vector<SearchPart> joined(std::vector<SearchPart> parts, std::vector<SearchPart> further) {
  std::ranges::move(further, std::back_inserter(parts));
  return parts;
}

bool have_same_keys(const SearchPart& one, const SearchPart& other) {
  return one.ns == other.ns && one.keys == other.keys;
}
}  // namespace

LookupSearches::LookupSearches(std::vector<SearchPart> parts, std::vector<SearchPart> checkpoints,
                               const PromptOptions& options)
    : runs_(std::move(parts)),
      checkpoints_(std::move(checkpoints), runs_.grid()),
      options_(options) {}

uint32_t LookupSearches::lead_chunks() const {
  const auto& runs = runs_.parts()[0].runs.info;
  return runs == nullptr || runs_.stored().empty() ? 1 : runs->run_chunks;
}

size_t LookupSearches::hit_tokens() const {
  return checkpoints_.parts().empty() ? 0 : runs_.prefix_tokens(checkpoints_.first_token());
}

std::vector<SearchPart> LookupSearches::missed_objects(size_t usable_chunks) {
  std::vector<SearchPart> missed = checkpoints_.missing(hit_tokens());
  std::ranges::move(runs_.missing_behind(usable_chunks), std::back_inserter(missed));
  if (options_.form == KvForm::hot) return missed;  // such a hit needs no cold parts
  return with_cold_parts(std::move(missed), options_.form);
}

/// The run whose checkpoints the next search needs. The first search has those at the end.
size_t LookupSearches::run_of_checkpoints() const {
  const RunGrid grid = runs_.grid();
  if (searches_.empty() || checkpoints_.parts().empty()) return grid.runs;
  return std::min(hit_tokens() / grid.run_tokens, grid.runs);
}

/// `parts` have no cold parts.
ClusterSearch::Query LookupSearches::query_for(std::vector<SearchPart> parts) const {
  // The nodes would take checkpoints for the beginning of a prompt.
  const bool is_request = !options_.uncounted && !parts[0].has_checkpoints();
  ClusterSearch::Query query{with_cold_parts(std::move(parts), options_.form),
                             static_cast<uint32_t>(options_.lease.count()), is_request,
                             options_.place};
  // Ranks that look up separately see different fills, and must still choose the same home.
  query.reads_fill = options_.seed == 0;
  // The library's own lookups ask for objects that no engine computes instead.
  if (options_.observer == nullptr && query.parts[0].block_tokens > 0) {
    query.prefill = context_->measurements->prefill().times();
  }
  return query;
}

void LookupSearches::add_earlier_turn(const EarlierTurns::Turn& turn,
                                      ClusterSearch::Query* query) const {
  const auto keys = static_cast<uint32_t>(turn.stored_chunks / lead_chunks());
  const auto tail_keys = static_cast<uint32_t>(turn.stored_chunks % lead_chunks());
  const auto chunks = static_cast<double>(runs_.parts()[0].keys.size());
  const bool is_small_share = static_cast<double>(turn.chunks) <= kStoredShareOfNewMax * chunks;
  query->earlier = EarlierTurn{turn.home, keys, tail_keys, is_small_share};
  query->earlier_session_epoch = turn.session_epoch;
  query->earlier_prompt_runs = turn.chunks / lead_chunks();
  if (turn.has_single_run) query->dispensable = std::max(query->dispensable, keys);
}

void LookupSearches::start(const RoutingContext& context, const ClientOp::Head& head,
                           const std::optional<EarlierTurns::Turn>& earlier,
                           std::function<void()> done) {
  context_ = &context;
  head_ = head;
  done_ = std::move(done);
  std::vector<SearchPart> parts = runs_.next_search();
  ClusterSearch::Query query =
      query_for(joined(std::move(parts), checkpoints_.ask_for(run_of_checkpoints())));
  query.dispensable = static_cast<uint32_t>(runs_.parts()[0].claimed / lead_chunks());
  if (lead_chunks() > 1 && query.dispensable == 0) {
    query.on_unknown_prompt = [this] { search_first_run(); };
  }
  if (earlier) add_earlier_turn(*earlier, &query);
  query.chunks = ChunkQuestion::of(runs_.parts(), checkpoints_.parts(), runs_.grid());
  searches_.push_back(ClusterSearch::start(context, head, std::move(query),
                                           [this](ClusterSearch* search) { searched(*search); }));
}

/// A conversation that is shorter than a run takes as many round trips to find as a longer one, so
/// both searches run at once.
void LookupSearches::search_first_run() {
  ClusterSearch::Query query =
      query_for(joined(runs_.parts_without_a_stored_run(), checkpoints_.parts_for(0)));
  first_run_ = ClusterSearch::start(*context_, head_, std::move(query), [this](ClusterSearch* its) {
    first_run_is_over_ = true;
    if (its == searches_.back().get()) searched(*its);
  });
}

void LookupSearches::abandon_first_run() {
  if (first_run_ != nullptr) std::exchange(first_run_, nullptr)->abandon();
}

std::vector<NodeId> LookupSearches::holders_of_runs(size_t runs) const {
  std::vector<NodeId> holders;
  if (runs == 0) return holders;
  for (const uint32_t node : first().nodes_behind(runs)) {
    holders.push_back(first().nodes().candidates[node].id);
  }
  return holders;
}

/// Whether a node that takes no puts has the last stored run. The conversation continues on the
/// node with its copy, so that one must be asked for the chunks too.
bool LookupSearches::found_runs_on_leaving_node() const {
  const size_t runs = first().lead().depth();
  const auto leaves = [this](uint32_t node) {
    return !first().nodes().candidates[node].takes_puts;
  };
  return runs > 0 && std::ranges::any_of(first().nodes_behind(runs), leaves);
}

/// Later searches begin at the holders that are known, and skip the nodes that have failed.
void LookupSearches::search_again(std::vector<SearchPart> parts) {
  ClusterSearch::Query query = query_for(std::move(parts));
  if (first_run_ != nullptr &&
      std::ranges::equal(first_run_->parts(), query.parts, have_same_keys)) {
    searches_.push_back(std::exchange(first_run_, nullptr));
    if (first_run_is_over_) searched(*searches_.back());
    return;
  }
  abandon_first_run();
  name_holders(&query.place);
  // The holders of a conversation's runs have its chunks too.
  query.expects_only = found_conversation();
  const size_t depth = first().lead().depth();
  if (query.parts.back().has_checkpoints()) {
    query.probable_holders = holders_of_runs(std::min(run_of_checkpoints(), depth));
  } else if (found_runs_on_leaving_node()) {
    query.probable_holders = holders_of_runs(depth);
  }
  const NodeList& nodes = searches_.back()->nodes();
  for (size_t node = 0; node < nodes.slots.size(); ++node) {
    if (!nodes.candidates[node].reachable) query.avoided_slots.push_back(nodes.slots[node]);
  }
  searches_.push_back(ClusterSearch::start(*context_, head_, std::move(query),
                                           [this](ClusterSearch* search) { searched(*search); }));
}

void LookupSearches::cancel(const Status& why) {
  status_.update(why);
  searches_.back()->cancel(why);
}

/// `parts` have their cold parts.
void LookupSearches::take(const std::vector<SearchPart>& parts, std::span<const KeyInfo> infos) {
  const ChunkInfos chunks = chunk_infos(parts, infos, options_.form);
  context_->operations->counters()->cold_missing.add(chunks.cold_missing);
  runs_.take(chunks.infos);
  checkpoints_.take(chunks.infos);
}

void LookupSearches::searched(const ClusterSearch& search) {
  take(search.parts(), search.infos());
  status_.update(search.status());
  if (!status_.ok() || context_->operations->loop()->now() >= head_.deadline) return finish();
  std::vector<SearchPart> chunks = runs_.next_search();
  std::vector<SearchPart> checkpoints = checkpoints_.ask_for(run_of_checkpoints());
  if (chunks.empty() && checkpoints.empty()) return finish();
  if (take_answered_chunks(joined(chunks, checkpoints))) return finish();
  search_again(joined(joined(std::move(chunks), runs_.ask_again()), std::move(checkpoints)));
}

void LookupSearches::finish() {
  abandon_first_run();
  std::exchange(done_, nullptr)();
}

/// The run whose chunks the second search asks for. Nullopt: it has those of several runs.
std::optional<size_t> LookupSearches::only_run_asked() const {
  if (searches_.size() > 1) return std::nullopt;
  if (checkpoints_.parts().empty()) return runs_.only_run_asked();
  const size_t run = run_of_checkpoints();
  const bool is_only = runs_.stored().empty() || runs_.only_run_asked() == run;
  return is_only ? std::optional(run) : std::nullopt;
}

/// Takes the result of the second search from the first one, if the nodes have given it already.
/// The home of a conversation gets a copy of its shared prefix. So nodes that lack the run before
/// this one hardly have its chunks.
bool LookupSearches::take_answered_chunks(const std::vector<SearchPart>& asked) {
  const std::optional<size_t> run = only_run_asked();
  if (!run) return false;
  std::optional<ClusterSearch::Found> answer = first().chunks_of(*run);
  const std::vector<SearchPart> parts = with_cold_parts(asked, options_.form);
  if (!answer || answer->infos.size() != count_keys(parts)) return false;

  const ChunkInfos chunks = chunk_infos(parts, answer->infos, options_.form);
  const auto single = std::span(chunks.infos).first(count_keys(chunk_parts(asked)));
  const auto found = std::ranges::count(single, StatusCode::kOk, &KeyInfo::code);
  // A run that has all its chunks is no end of a turn.
  if (found > 0 && found == std::ssize(single)) return false;
  // Another node may have the other shards, for example while they are copied to the home.
  const bool may_be_elsewhere = first().nodes().slots.size() > 1 && !found_conversation();
  const bool lacks_shard = !single.empty() && chunks.usable < asked[0].keys.size() &&
                           single[chunks.usable].code == StatusCode::kOk;
  if (may_be_elsewhere && lacks_shard) return false;
  remember_holders(parts, answer->holders);
  take(parts, answer->infos);
  answered_holders_ = std::move(answer->holders);
  return true;
}

void LookupSearches::remember_holders(std::span<const SearchPart> parts,
                                      std::span<const uint32_t> holders) const {
  auto next = holders.begin();
  for (const SearchPart& part : parts) {
    std::vector<uint32_t> slots(part.keys.size(), kNoSlot);
    for (uint32_t& slot : slots) {
      const uint32_t holder = *next++;
      if (holder != ClusterSearch::kNoNode) slot = first().nodes().slots[holder];
    }
    context_->places->set_holders(part.keys, slots);
  }
}

void LookupSearches::name_holders(PromptPlace* place) const {
  std::map<NodeId, size_t> counts;
  const auto count = [&counts](const ClusterSearch& search, std::span<const uint32_t> holders) {
    for (const uint32_t node : holders) {
      if (node != ClusterSearch::kNoNode) ++counts[search.nodes().candidates[node].id];
    }
  };
  for (const auto& search : searches_) count(*search, search->holders());
  count(first(), answered_holders_);
  for (NodeId& id : place->holders) {
    const auto most =
        std::max_element(counts.begin(), counts.end(),
                         [](const auto& a, const auto& b) { return a.second < b.second; });
    if (most == counts.end()) return;
    id = most->first;
    counts.erase(most);
  }
}

std::optional<LookupSearches::Chunks> LookupSearches::last_chunks() {
  if (!runs_.has_chunk_behind(runs_.depth())) return std::nullopt;
  const size_t all_runs = runs_.stored().size();
  const size_t runs = runs_.has_chunk_behind(all_runs) ? all_runs : runs_.depth();
  if (!found_conversation() && (runs == all_runs || searches_.size() == 1)) {
    std::vector<ChunkKey> keys = runs_.keys_of_run(runs);
    PromptSearch search = first().lead().of_tail(static_cast<uint32_t>(runs), keys);
    if (search.depth() > 0) return Chunks{first().nodes(), std::move(keys), std::move(search)};
  }
  for (size_t later = searches_.size() - 1; later > 0; --later) {
    const ClusterSearch& its = *searches_[later];
    if (!its.status().ok() || its.lead().depth() == 0 || its.parts()[0].has_checkpoints()) continue;
    return Chunks{its.nodes(), its.parts()[0].keys, its.lead()};
  }
  return std::nullopt;
}
}  // namespace terrace
