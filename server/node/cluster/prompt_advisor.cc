#include "server/node/cluster/prompt_advisor.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/bytes.h"
#include "proto/message_kind.h"
#include "server/node/cluster/checked_file.h"

namespace terrace {
namespace {
constexpr char kHintsFile[] = "HINTS";
constexpr size_t kPromptIndexEntries = size_t{1} << 18;  // at most 48 MiB
constexpr Nanos kPriceLifetime = milliseconds(100);

std::vector<uint64_t> names_of(NamespaceId ns, std::span<const ChunkKey> keys) {
  std::vector<uint64_t> names;
  names.reserve(keys.size());
  for (const ChunkKey& key : keys) names.push_back(block_name(ns, key));
  return names;
}

/// The number of keys up to the last one that the node holds.
size_t depth_of(std::span<const uint64_t> held) {
  size_t depth = held.size();
  while (depth > 0 && held[depth - 1] == 0) --depth;
  return depth;
}
}  // namespace

PromptAdvisor::PromptAdvisor(ChunkStore* store, const Loop* loop, std::string data_directory)
    : store_(store),
      loop_(loop),
      data_directory_(std::move(data_directory)),
      index_(kPromptIndexEntries) {
  const std::string saved = load_checked_file(data_directory_, kHintsFile).value_or("");
  for (ByteReader in(saved); in.left() >= 2 * sizeof(uint64_t);) {
    const uint64_t block = in.u64();
    index_.add_hint(block, NodeId{in.u64()});
  }
}

void PromptAdvisor::save_hints() const {
  ByteWriter out;
  index_.for_each_hint([&out](uint64_t block, NodeId holder) {
    out.u64(block);
    out.u64(static_cast<uint64_t>(holder));
  });
  if (out.size() > 0) (void)save_checked_file(data_directory_, kHintsFile, out.take());
}

Status PromptAdvisor::advise(NamespaceId ns, std::span<const ChunkKey> keys,
                             std::span<const uint64_t> held, const proto::LookupRequest& request,
                             proto::PromptFacts* facts) {
  TERRACE_ASSIGN_OR_RETURN(const auto next, view_keys(request.next(), 1));
  const std::vector<uint64_t> names = names_of(ns, keys);
  const size_t depth = depth_of(held);
  if (depth > 0) {
    uint64_t following = next.empty() ? 0 : block_name(ns, next[0]);
    if (depth < names.size()) following = names[depth];
    facts->set_forks(index_.forked(names[depth - 1], request.request() ? following : 0));
  }
  add_hints_of(names, facts);
  facts->set_copies(1);
  if (view_ != nullptr) add_heat(ns, names, held, request.request(), facts);
  facts->set_fill(static_cast<float>(fill()));
  add_pressure(ns, keys.size() - depth, facts);
  return ok_status();
}

void PromptAdvisor::advise_on_tail(NamespaceId ns, std::span<const ChunkKey> keys,
                                   std::span<const uint64_t> held,
                                   const proto::LookupRequest& request, proto::PromptFacts* facts) {
  const size_t count = request.tail_keys();
  const std::vector<uint64_t> names = names_of(ns, keys.first(count));
  if (const size_t depth = depth_of(held.first(count)); depth > 0) {
    const uint64_t last = names[depth - 1];
    const uint64_t following = depth < count ? names[depth] : 0;
    // Only one rank counts its request. The others must get the same number, also before it.
    facts->set_forks(request.request() ? index_.forked(last, following)
                                       : index_.forks_with(last, following));
  }
  add_hints_of(names, facts);
}

void PromptAdvisor::add_hints_of(std::span<const uint64_t> names, proto::PromptFacts* facts) const {
  for (const HolderHint& hint : index_.hints_for(names)) {
    facts->add_hint_positions(hint.position);
    facts->add_hint_holders(static_cast<uint64_t>(hint.holder));
  }
}

double PromptAdvisor::fill() const {
  const ChunkStore::TierUse use = own_use();
  const auto capacity = static_cast<double>(std::max<uint64_t>(use.capacity, 1));
  return std::min(1.0, static_cast<double>(use.used) / capacity);
}

void PromptAdvisor::note_request(NamespaceId ns, uint64_t engine, const proto::PromptUsed& prompt) {
  if (!store_->claim_stamp(ns)) return;
  const std::string& packed = prompt.parts(0).names();
  std::vector<uint64_t> names(packed.size() / sizeof(uint64_t));
  for (size_t i = 0; i < names.size(); ++i) {
    uint64_t key_hash = 0;
    std::memcpy(&key_hash, packed.data() + i * sizeof(key_hash), sizeof(key_hash));
    names[i] = block_name(ns, key_hash);
  }
  claim_rule_.requested({ns, engine, names}, prompt.usable());
}

void PromptAdvisor::note_search(NamespaceId ns, uint64_t engine, std::span<const ChunkKey> keys) {
  if (store_->claim_stamp(ns)) claim_rule_.searched({ns, engine, names_of(ns, keys)});
}

std::optional<uint64_t> PromptAdvisor::claim_stamp(NamespaceId ns) {
  if (!claim_rule_.claims_pay(ns)) return std::nullopt;
  note_evictions();
  if (pressure_.at(store_->domain_of(ns), fill(), loop_->now()).has_room) return std::nullopt;
  return store_->claim_stamp(ns);
}

void PromptAdvisor::forget(NamespaceId ns) {
  objects_per_block_.erase(ns);
  claim_rule_.forget(ns);
}

void PromptAdvisor::note_evictions() {
  for (const auto& [tenant, lost] : store_->take_displacements()) {
    const auto capacity = static_cast<double>(std::max<uint64_t>(own_use().capacity, 1));
    const double for_space = static_cast<double>(lost.for_space) / capacity;
    const double for_quota = static_cast<double>(lost.for_node_quota) / capacity;
    pressure_.evicted_for_space(tenant, for_space, loop_->now());
    pressure_.evicted_for_quota(tenant, for_quota, loop_->now());
  }
}

void PromptAdvisor::add_pressure(NamespaceId ns, uint64_t fresh_blocks, proto::PromptFacts* facts) {
  note_evictions();
  const Nanos now = loop_->now();
  const Pressure pressure = pressure_.at(store_->domain_of(ns), facts->fill(), now);
  proto::PromptFacts::Pressure* const out = facts->mutable_pressure();
  out->set_has_room(pressure.has_room);
  out->set_turnover(static_cast<float>(pressure.turnover));
  if (pressure.has_room || store_->evicts_in_lru_order()) return;
  const uint32_t victims = priced_victims(fresh_blocks * objects_per_block(ns), own_use().objects);
  if (victims == 1 && (std::exchange(priced_ns_, ns) != ns || now >= priced_until_)) {
    price_ = store_->price(ns, 1);
    priced_until_ = now + kPriceLifetime;
  }
  const double price = victims == 1 ? price_ : store_->price(ns, victims);
  if (price > 0) out->set_price(price);
}

uint64_t PromptAdvisor::objects_per_block(NamespaceId ns) const {
  const auto noted = objects_per_block_.find(ns);
  return noted == objects_per_block_.end() ? 1 : noted->second;
}

void PromptAdvisor::add_heat(NamespaceId ns, std::span<const uint64_t> names,
                             std::span<const uint64_t> held, bool counts,
                             proto::PromptFacts* facts) {
  const uint64_t objects = objects_per_block(ns);
  std::vector<PromptHeat::Block> blocks;
  blocks.reserve(held.size());
  for (size_t i = 0; i < held.size() && held[i] > 0; ++i) {
    blocks.push_back({names[i], held[i] * objects});
  }
  if (counts) heat_.looked_up(blocks, loop_->now());
  const PromptHeat::Worth worth = heat_.worth(blocks, *view_, loop_->now());
  facts->set_hot(worth.hot);
  facts->set_copies(worth.copies);
}

void PromptAdvisor::add_hints(NamespaceId ns, std::span<const ChunkKey> keys, NodeId holder) {
  if (holder == kAnyNode) return;
  for (const ChunkKey& key : keys) index_.add_hint(block_name(ns, key), holder);
}

void PromptAdvisor::note_parts(NamespaceId ns, const proto::PromptUsed& prompt) {
  const size_t first = prompt.parts(0).names().size();
  if (first == 0) return;
  size_t all = 0;
  for (const auto& part : prompt.parts())
    all += part.tail() ? 0 : std::min(part.names().size(), first);
  objects_per_block_[ns] = (all + first / 2) / first;
}

ChunkStore::TierUse PromptAdvisor::own_use() const {
  const ChunkStore::TierUse dram = store_->tier_use(Tier::dram);
  const ChunkStore::TierUse nvme = store_->tier_use(Tier::nvme);
  return {dram.capacity + nvme.capacity, dram.used + nvme.used, dram.objects + nvme.objects};
}
}  // namespace terrace
