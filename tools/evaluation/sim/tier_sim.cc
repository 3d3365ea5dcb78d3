#include "tools/evaluation/sim/tier_sim.h"

#include <algorithm>
#include <numeric>
#include <unordered_map>
#include <unordered_set>

#include "storage/index/index.h"
#include "storage/policy/segments.h"

namespace terrace {

uint64_t TierSimCounts::hits() const {
  uint64_t sum = 0;
  for (const uint64_t each : prefix_hits) sum += each;
  return sum;
}

double TierSimCounts::prefix_percent(Tier tier) const {
  const auto hits = static_cast<double>(prefix_hits[static_cast<size_t>(tier)]);
  return references == 0 ? 0 : 100 * hits / static_cast<double>(references);
}

class TierSim::Core {
 public:
  Core(std::unique_ptr<EvictionPolicy> policy, const TierSimOptions& options)
      : policy_(std::move(policy)), options_(options) {}
  void request(const TraceRequest& request);

  TierSimCounts counts;

 private:
  /// One shard of a block. The shards of a block have consecutive ids.
  struct Block {
    bool dram = false;
    bool nvme = false;
    uint32_t nvme_hits = 0;
    uint64_t pinned_by = 0;  // the number of the request that uses the block
    bool in(Tier tier) const { return tier == Tier::dram ? dram : nvme; }
    bool stored() const { return dram || nvme; }
  };
  /// The next victims of a tier in the policy's order. A request evicts from it, so it asks the
  /// policy once and not for each of its blocks.
  struct Victims {
    std::vector<uint32_t> ids;
    size_t next = 0;
  };
  static constexpr size_t kVictims = 16;
  static constexpr uint32_t kList = 0;
  uint32_t shards() const { return std::max(options_.shards, 1U); }
  /// Returns the blocks of the prefix hit.
  size_t look_up(const TraceRequest& request, const std::vector<uint32_t>& ids);
  void serve_last_to_first(const TraceRequest& request, std::vector<uint32_t> ids);
  void serve_as_node(const TraceRequest& request, const std::vector<uint32_t>& ids, size_t hit);
  static uint64_t name_of(uint32_t id) { return uint64_t{id} * 0x9E3779B97F4A7C15; }
  void tell_policy(const TraceRequest& request, const std::vector<uint32_t>& ids, size_t hit);
  double tokens_of(const TraceRequest& request, size_t place) const;
  double position_of(size_t place) const;
  uint64_t block_bytes() const {
    return static_cast<uint64_t>(options_.block_tokens * options_.saving.kv_bytes_per_token) /
           shards();
  }
  uint32_t id_of(uint64_t block);
  void store(uint32_t id, const TraceRequest& request, size_t place,
             const PromptPosition& position = {});
  void use(uint32_t id);
  bool full(Tier tier) const;
  bool worth_it(uint32_t id, Tier tier);
  void enter(Tier tier, uint32_t id);
  /// False: the current request uses all blocks of the tier.
  bool make_room(Tier tier);
  /// The block to evict next; kNoEntry: the current request uses all blocks of the tier.
  uint32_t victim(Tier tier);
  void plan_victims(Tier tier);
  void drop(Tier tier, uint32_t id);

  const std::unique_ptr<EvictionPolicy> policy_;
  const TierSimOptions options_;
  Nanos now_{0};
  WriteBudget budget_{0, now_};
  std::unordered_map<uint64_t, uint32_t> ids_;
  std::vector<Block> blocks_;
  std::array<Victims, kTierCount> victims_;
};

uint32_t TierSim::Core::id_of(uint64_t block) {
  const auto [it, is_new] = ids_.try_emplace(block, static_cast<uint32_t>(blocks_.size()));
  if (is_new) blocks_.resize(blocks_.size() + shards());
  return it->second;
}

/// The tokens in the request's block with index `place`. The last block may be partial.
double TierSim::Core::tokens_of(const TraceRequest& request, size_t place) const {
  const uint64_t begin = place * options_.block_tokens;
  const uint64_t left = request.input_tokens - std::min(request.input_tokens, begin);
  return static_cast<double>(std::min<uint64_t>(options_.block_tokens, left));
}

double TierSim::Core::position_of(size_t place) const {
  return static_cast<double>(place * options_.block_tokens);
}

size_t TierSim::Core::look_up(const TraceRequest& request, const std::vector<uint32_t>& ids) {
  SimulatedLookup found;
  double saved_s = 0;
  size_t hit = 0;
  for (size_t i = 0; i < ids.size(); ++i) {
    const auto block = std::span(blocks_).subspan(ids[i], shards());
    const double tokens = tokens_of(request, i);
    const double recompute_s = options_.saving.recompute_s(position_of(i), tokens);
    counts.recompute_s += recompute_s;
    found.prefill_s += recompute_s;
    const bool there = std::ranges::all_of(block, &Block::stored);
    if (there) ++counts.block_hits;
    if (!there || hit < i) continue;
    ++hit;
    const Tier tier = std::ranges::all_of(block, &Block::dram) ? Tier::dram : Tier::nvme;
    ++counts.prefix_hits[static_cast<size_t>(tier)];
    saved_s += options_.saving.saved_s(position_of(i), tokens, tier);
    found.hit_tokens += tokens;
  }
  counts.saved_s += saved_s;
  found.prefill_s -= saved_s;
  if (options_.on_lookup) options_.on_lookup(found);
  return hit;
}

void TierSim::Core::tell_policy(const TraceRequest& request, const std::vector<uint32_t>& ids,
                                size_t hit) {
  if (policy_->learning() == nullptr) return;
  std::vector<uint64_t> names;
  names.reserve(ids.size());
  for (const uint32_t id : ids) names.push_back(name_of(id));
  PromptUse prompt;
  prompt.time_s = std::chrono::duration<double>(now_).count();
  prompt.category = request.category;
  prompt.turn = request.turn;
  prompt.session = request.session;
  prompt.input_tokens = request.input_tokens;
  prompt.output_tokens = request.output_tokens;
  prompt.block_tokens = options_.block_tokens;
  prompt.names = names;
  prompt.whole = options_.shards > 0;
  prompt.usable = prompt.whole ? static_cast<uint32_t>(hit) : 0;
  prompt.has_more_parts = shards() > 1;
  policy_->requested(prompt);
  std::vector<uint32_t> places(prompt.has_more_parts ? ids.size() : 0);
  std::iota(places.begin(), places.end(), 0);
  prompt.places = places;
  for (uint32_t shard = 1; shard < shards() && !ids.empty(); ++shard) {
    for (size_t i = 0; i < ids.size(); ++i) names[i] = name_of(ids[i] + shard);
    policy_->requested(prompt);
  }
}

void TierSim::Core::request(const TraceRequest& request) {
  now_ = std::max(now_, request.time);
  if (counts.requests++ == 0) {
    budget_ = WriteBudget(options_.nvme_bytes_per_day, now_);
    budget_.exhaust();
  }
  counts.references += request.block_ids.size();
  std::vector<uint32_t> ids;
  for (const uint64_t block : request.block_ids) ids.push_back(id_of(block));
  counts.unique = ids_.size();
  const size_t hit = look_up(request, ids);
  tell_policy(request, ids, hit);
  options_.shards > 0 ? serve_as_node(request, ids, hit) : serve_last_to_first(request, ids);
  counts.policy_bytes = policy_->memory_bytes();
}

void TierSim::Core::serve_as_node(const TraceRequest& request, const std::vector<uint32_t>& ids,
                                  size_t hit) {
  for (size_t i = hit; i > 0; --i) {
    for (uint32_t id = ids[i - 1]; id < ids[i - 1] + shards(); ++id)
      blocks_[id].pinned_by = counts.requests;
  }
  for (size_t i = hit; i > 0; --i) {
    for (uint32_t id = ids[i - 1]; id < ids[i - 1] + shards(); ++id) use(id);
  }
  for (const uint32_t first : std::span(ids).first(hit)) {
    for (uint32_t id = first; id < first + shards(); ++id) blocks_[id].pinned_by = 0;
  }
  PromptUnits& units = policy_->units();
  for (size_t i = hit; i < ids.size(); ++i) {
    const PromptPosition position{UnitKind::run, name_of(ids[i]), i > 0 ? name_of(ids[i - 1]) : 0};
    for (uint32_t id = ids[i]; id < ids[i] + shards(); ++id) {
      if (blocks_[id].stored()) continue;
      const uint32_t unit = units.reserve(position, name_of(id), now_);
      units.begin_put(unit);
      store(id, request, i, position);
      units.end_put(unit);
      units.release(unit);
    }
  }
}

void TierSim::Core::serve_last_to_first(const TraceRequest& request, std::vector<uint32_t> ids) {
  ids.resize(std::min<size_t>(ids.size(), options_.dram_blocks));
  for (const uint32_t id : ids) blocks_[id].pinned_by = counts.requests;
  victims_ = {};
  for (size_t i = ids.size(); i > 0; --i) {
    const uint32_t id = ids[i - 1];
    if (blocks_[id].dram || blocks_[id].nvme) {
      use(id);
    } else {
      store(id, request, i - 1);
    }
    const auto there = [this](uint32_t each) { return blocks_[each].dram || blocks_[each].nvme; };
    if (i < ids.size() && ids[i] != id && there(ids[i]) && there(id)) policy_->follows(ids[i], id);
  }
}

void TierSim::Core::store(uint32_t id, const TraceRequest& request, size_t place,
                          const PromptPosition& position) {
  ObjectWorth worth;
  worth.position = position;
  worth.name = name_of(id);
  worth.bytes = block_bytes();
  worth.recompute_s = options_.saving.recompute_s(position_of(place), tokens_of(request, place));
  if (options_.shards > 0) {
    worth.recompute_s = 0;  // the engine adapters state none
    if (full(Tier::dram) && !make_room(Tier::dram)) return;
  }
  policy_->known(id, worth, now_);
  if (full(Tier::dram) && !make_room(Tier::dram)) return policy_->forgotten(id);
  enter(Tier::dram, id);
  if (options_.nvme_blocks > 0 && worth_it(id, Tier::nvme)) enter(Tier::nvme, id);
}

void TierSim::Core::use(uint32_t id) {
  policy_->used(id, now_);
  Block& block = blocks_[id];
  if (block.dram || ++block.nvme_hits < options_.promote_hits) return;
  if (!worth_it(id, Tier::dram)) return;
  enter(Tier::dram, id);
  if (block.dram && id % shards() == 0) ++counts.promotions;
}

bool TierSim::Core::full(Tier tier) const {
  const uint64_t capacity = tier == Tier::dram ? options_.dram_blocks : options_.nvme_blocks;
  return policy_->size(tier, kList) >= capacity * shards();
}

bool TierSim::Core::worth_it(uint32_t id, Tier tier) {
  double price = 0;
  if (full(tier)) {
    const uint32_t other = victim(tier);
    if (other == kNoEntry) return false;
    price = policy_->value(other, now_);
    if (!policy_->worth(id, tier, price, now_)) return false;
  }
  if (tier != Tier::nvme) return true;
  if (!budget_admits(&budget_, policy_.get(), id, price, now_)) return false;
  policy_->admit(id);
  return true;
}

uint32_t TierSim::Core::victim(Tier tier) {
  Victims& victims = victims_[static_cast<size_t>(tier)];
  if (options_.shards > 0) victims = {};  // each put may change the order
  const auto skip_gone = [&] {
    while (victims.next < victims.ids.size() && !blocks_[victims.ids[victims.next]].in(tier)) {
      ++victims.next;
    }
    return victims.next == victims.ids.size();
  };
  if (!skip_gone()) return victims.ids[victims.next];
  plan_victims(tier);
  return victims.ids.empty() ? kNoEntry : victims.ids[0];
}

void TierSim::Core::plan_victims(Tier tier) {
  Victims& victims = victims_[static_cast<size_t>(tier)];
  victims = {};
  const PromptUnits& units = policy_->units();
  policy_->walk(tier, kList, now_, [&](uint32_t id) {
    if (blocks_[id].pinned_by == counts.requests) return EvictionPolicy::Visit::passed;
    const bool enough = options_.shards == 0
                            ? victims.ids.size() == kVictims
                            : !victims.ids.empty() && !units.same_unit(id, victims.ids.back());
    if (enough) return EvictionPolicy::Visit::stop;
    victims.ids.push_back(id);
    return EvictionPolicy::Visit::taken;
  });
}

bool TierSim::Core::make_room(Tier tier) {
  const uint32_t id = victim(tier);
  if (id == kNoEntry) return false;
  // A demotion may evict from NVMe, and thereby from DRAM.
  for (const uint32_t each :
       options_.shards > 0 ? victims_[static_cast<size_t>(tier)].ids : std::vector{id}) {
    if (blocks_[each].in(tier)) drop(tier, each);
  }
  return true;
}

void TierSim::Core::enter(Tier tier, uint32_t id) {
  if (full(tier) && !make_room(tier)) return;
  policy_->entered(tier, kList, id);
  (tier == Tier::dram ? blocks_[id].dram : blocks_[id].nvme) = true;
  if (tier == Tier::dram) blocks_[id].nvme_hits = 0;
  if (tier == Tier::nvme && budget_.limited()) budget_.spend(block_bytes(), now_);
  if (id % shards() == 0) ++counts.writes[static_cast<size_t>(tier)];
}

void TierSim::Core::drop(Tier tier, uint32_t id) {
  Block& block = blocks_[id];
  if (tier == Tier::dram) {
    policy_->left(Tier::dram, id);
    block.dram = false;
    if (block.nvme) return;
    if (options_.nvme_blocks > 0 && worth_it(id, Tier::nvme)) enter(Tier::nvme, id);
    if (block.nvme) return;
  } else {
    policy_->left(Tier::dram, id);
    policy_->left(Tier::nvme, id);
    block = {};
  }
  policy_->units().lose(policy_->units().of(id), name_of(id), now_);
  policy_->forgotten(id);
}

TierSim::TierSim(PolicyKind policy, const TierSimOptions& options)
    : core_(std::make_unique<Core>(
          make_policy(policy, options.nvme_blocks > 0 ? Tier::nvme : Tier::dram), options)) {}
TierSim::~TierSim() = default;

void TierSim::run(std::span<const TraceRequest> requests) {
  for (const TraceRequest& request : requests) core_->request(request);
}

const TierSimCounts& TierSim::counts() const {
  return core_->counts;
}

uint64_t unique_blocks(std::span<const TraceRequest> requests) {
  std::unordered_set<uint64_t> seen;
  for (const TraceRequest& request : requests) {
    seen.insert(request.block_ids.begin(), request.block_ids.end());
  }
  return seen.size();
}
}  // namespace terrace
