#include "storage/placement/evictor.h"

#include <algorithm>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/catalog/tier_prices.h"
#include "storage/dram/arena.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/nvme_write_admission.h"
#include "storage/placement/write_back.h"
#include "storage/policy/prompt_units.h"
#include "storage/shared/shared_tier.h"

namespace terrace {

double Evictor::demotion_price(bool may_demote) const {
  if (!may_demote || !store_.nvme->works() || !store_.rows->failure().ok()) return -1;
  return store_.prices->nvme();
}

EvictCandidate Evictor::dram_candidate(uint32_t id, double nvme_price) const {
  const IndexEntry& entry = store_.index[id];
  EvictCandidate candidate;
  candidate.id = id;
  candidate.pinned = entry.pins > 0;
  candidate.bytes = store_.dram_copy(id)->allocated_bytes();
  // A copy in a shared tier that hangs does not count.
  const bool shared = store_.shared->has(entry.ns, entry.key) && store_.shared->works(entry.ns);
  // Nor does a copy on a device that does not answer.
  const bool slower =
      entry.has(IndexEntry::on_nvme) && store_.nvme->serves({&entry.first_extent, 1});
  candidate.has_slower_copy = slower || shared;
  candidate.may_demote = nvme_price >= 0 && !candidate.pinned && !candidate.has_slower_copy &&
                         !entry.has(IndexEntry::on_nvme) && !entry.has(IndexEntry::write_failed) &&
                         (entry.queued || store_.admission->admits(id, nvme_price));
  if (entry.retained && !entry.has(IndexEntry::on_nvme)) {
    // A pinned object stays on this node. It is demoted to NVMe whatever its value. If that is
    // impossible, it stays in DRAM.
    candidate.has_slower_copy = false;
    candidate.may_demote = nvme_price >= 0 && !entry.has(IndexEntry::write_failed);
    candidate.pinned |= !candidate.may_demote;
  }
  return candidate;
}

EvictCandidate Evictor::nvme_candidate(uint32_t id) const {
  EvictCandidate candidate;
  candidate.id = id;
  candidate.pinned = store_.index[id].pins > 0;
  candidate.bytes = NvmeMap::bytes_of(store_.index.extents(id));
  return candidate;
}

EvictCandidate Evictor::quota_candidate(uint32_t id) const {
  const IndexEntry& entry = store_.index[id];
  EvictCandidate candidate;
  candidate.id = id;
  // While the index cannot be written, the space of an object on NVMe would not be free.
  const bool stuck = entry.has(IndexEntry::on_nvme) && !store_.rows->failure().ok();
  candidate.pinned = entry.pins > 0 || entry.retained || stuck;
  candidate.bytes = entry.stored_bytes();
  return candidate;
}

EvictPlan Evictor::plan(Tier tier, uint32_t list, uint64_t need, uint64_t victims_max,
                        Unwritten unwritten) const {
  if (victims_max == 0) return {};
  const double nvme_price = demotion_price(unwritten != Unwritten::drop);
  const PromptUnits& units = store_.policy->units();
  std::vector<EvictCandidate> candidates;
  uint64_t found = 0;
  uint64_t free = 0;  // unpinned candidates
  store_.policy->walk(tier, list, store_.loop->now(), [&](uint32_t id) {
    using Visit = EvictionPolicy::Visit;
    const bool goes_too = !candidates.empty() && units.same_unit(id, candidates.back().id);
    if (found >= need && !goes_too) return Visit::stop;
    const EvictCandidate& its =
        candidates.emplace_back(tier == Tier::dram   ? dram_candidate(id, nvme_price)
                                : tier == Tier::nvme ? nvme_candidate(id)
                                                     : quota_candidate(id));
    if (!its.pinned) {
      const bool later =
          unwritten == Unwritten::pass_over && its.may_demote && !its.has_slower_copy;
      found += later ? 0 : its.bytes;
      // The next puts would pass over the same objects again, so make room for some of them.
      if (later && free >= kPassedFreely) need += its.bytes / kPassedPerVictim;
      ++free;
    }
    if (free >= std::min<uint64_t>(victims_max, kScanMax) || candidates.size() - free >= kPinnedMax)
      return Visit::stop;
    return its.pinned ? Visit::passed : Visit::taken;
  });
  return plan_eviction(candidates, ~uint64_t{0});
}

/// Whether the object's unit has objects of another namespace.
bool Evictor::spans_namespaces(uint32_t id) const {
  const PromptUnits& units = store_.policy->units();
  if (units.of(id) == kNoEntry) return false;
  for (uint32_t other = units.first(units.of(id)); other != kNoEntry; other = units.next(other)) {
    if (store_.index[other].ns != store_.index[id].ns) return true;
  }
  return false;
}

/// Removes the last copy on this node.
void Evictor::evict(uint32_t id, RemovalReason reason, std::function<void(Status)> gone) {
  const IndexEntry& entry = store_.index[id];
  PromptUnits& units = store_.policy->units();
  // Two deployments of a model share their units, and the quota of one must not harm the other.
  const bool has_other_users = reason == RemovalReason::quota && spans_namespaces(id);
  if (!has_other_users && !store_.shared->has(entry.ns, entry.key)) units.lose(units.of(id));
  store_.catalog->evict(id, std::move(gone));
}

/// The price of the space that evicting these objects frees: the highest of their values.
double Evictor::price_of(Tier tier, const std::vector<uint32_t>& ids) const {
  double most = 0;
  for (uint32_t id : ids)
    most = std::max(most, store_.policy->value_in(tier, id, store_.loop->now()));
  return most;
}

void Evictor::count_from_dram(uint32_t id, RemovalReason reason, double price) {
  store_.catalog->log_removal(id, Tier::dram, reason, !store_.index[id].has(IndexEntry::on_nvme),
                              price);
  store_.metrics.evictions[kDram].add();
  store_.metrics.evicted_bytes[kDram].add(store_.dram_copy(id)->allocated_bytes());
}

void Evictor::carry_out_in_dram(const EvictPlan& victims) {
  const double price = price_of(Tier::dram, victims.drop), nvme_price = demotion_price(true);
  for (uint32_t id : victims.drop) {
    count_from_dram(id, RemovalReason::evicted, price);
    if (store_.index[id].has(IndexEntry::on_nvme)) {
      store_.catalog->drop_dram(id);
    } else {
      const IndexEntry& entry = store_.index[id];
      if (store_.nvme->present() && !store_.shared->has(entry.ns, entry.key) &&
          (entry.queued || entry.has(IndexEntry::write_failed) || nvme_price < 0 ||
           store_.admission->admits(id, nvme_price))) {
        store_.metrics.evictions_undemoted.add();
      }
      evict(id, RemovalReason::evicted, nullptr);
    }
  }
  for (uint32_t id : victims.demote) store_.write_back->write_back(id, true);
}

uint64_t Evictor::evict_dram(DomainId domain, uint64_t need, Unwritten unwritten,
                             uint64_t victims_max) {
  const EvictPlan victims =
      plan(Tier::dram, static_cast<uint32_t>(domain), need, victims_max, unwritten);
  carry_out_in_dram(victims);
  return victims.dropped_bytes;
}

void Evictor::evict_from_dram(std::span<const uint32_t> ids) {
  const double nvme_price = demotion_price(!store_.write_back->behind());
  std::vector<EvictCandidate> candidates;
  for (uint32_t id : ids) {
    // The space of an unlinked object is freed when its last user is done.
    if (!store_.index[id].has(IndexEntry::unlinked)) {
      candidates.push_back(dram_candidate(id, nvme_price));
    }
  }
  carry_out_in_dram(plan_eviction(candidates, ~uint64_t{0}));
}

void Evictor::evict_surplus_from_dram(uint64_t objects) {
  if (objects == 0) return;
  std::vector<std::pair<uint64_t, uint32_t>> domains;  // number of objects, domain
  for (const auto& [domain, holding] : store_.arena->holdings()) {
    domains.emplace_back(store_.policy->size(Tier::dram, domain), domain);
  }
  std::sort(domains.rbegin(), domains.rend());
  for (const auto& [size, domain] : domains) {
    const uint64_t before = store_.index.count();
    evict_dram(DomainId{domain}, ~uint64_t{0}, Unwritten::drop, objects);
    objects -= std::min(objects, before - store_.index.count());
    if (objects == 0) return;
  }
}

uint64_t Evictor::evict_nvme(uint64_t need, uint64_t whole, uint64_t victims_max,
                             std::optional<uint16_t> device) {
  // Space is free again only when the row of its object is deleted.
  if (!store_.rows->failure().ok()) return 0;
  EvictPlan victims;
  std::vector<TierPrices::ListPrice> lists = store_.prices->nvme_lists(whole);
  std::stable_partition(lists.begin(), lists.end(),
                        [device](const auto& each) { return each.list == device; });
  for (const auto& [value, list] : lists) {
    victims = plan(Tier::nvme, list, need, victims_max);
    if (!victims.drop.empty()) break;
  }
  const double price = price_of(Tier::nvme, victims.drop);
  uint64_t won = 0;
  for (uint32_t id : victims.drop)
    won += drop_from_nvme(id, RemovalReason::evicted, price, nullptr);
  return won;
}

uint64_t Evictor::evict_from_namespace(NamespaceId ns, uint64_t need) {
  const EvictPlan victims = plan(kQuotaLists, static_cast<uint32_t>(ns), need, kScanMax);
  const double price = price_of(kQuotaLists, victims.drop);
  for (const uint32_t id : victims.drop) drop_from_node(id, RemovalReason::quota, price);
  return victims.dropped_bytes;
}

void Evictor::evict_for_quota(uint32_t id, std::function<void(Status)> gone) {
  drop_from_node(id, RemovalReason::quota, 0, std::move(gone));
}

void Evictor::drop_from_node(uint32_t id, RemovalReason reason, double price,
                             std::function<void(Status)> gone) {
  if (store_.index[id].has(IndexEntry::on_nvme)) {
    drop_from_nvme(id, reason, price, std::move(gone));
  } else {
    count_from_dram(id, reason, price);
    evict(id, reason, std::move(gone));
  }
}

/// A cold part on NVMe does not keep its hot part in DRAM, which may leave without being written.
/// The cold part would stay, and not fit a hot part that an engine computes again.
void Evictor::object_evicted(uint32_t id) {
  const std::optional<uint32_t> cold = store_.catalog->cold_part_of(id);
  if (!cold) return;
  store_.later([this, part = *cold, generation = store_.index[*cold].generation] {
    if (store_.closing() || store_.index.same(part, generation) == nullptr) return;
    if (quota_candidate(part).pinned) return;
    drop_from_node(part, RemovalReason::evicted, store_.policy->value(part, store_.loop->now()));
    store_.update_gauges();
  });
}

uint64_t Evictor::drop_from_nvme(uint32_t id, RemovalReason reason, double price,
                                 std::function<void(Status)> gone) {
  store_.catalog->log_removal(id, Tier::nvme, reason, true, price);
  const uint64_t bytes = NvmeMap::bytes_of(store_.index.extents(id));
  store_.metrics.evictions[kNvme].add();
  store_.metrics.evicted_bytes[kNvme].add(bytes);
  leaving_nvme_.bytes += bytes;
  ++leaving_nvme_.rows;
  evict(id, reason, [this, bytes, gone = std::move(gone)](const Status& result) {
    leaving_nvme_.bytes -= bytes;
    --leaving_nvme_.rows;
    store_.space_changed();
    if (gone) gone(result);
  });
  return bytes;
}

void Evictor::evict_from_nvme(uint32_t id, std::function<void(Status)> then) {
  const IndexEntry& entry = store_.index[id];
  if (entry.pins == 0 && !entry.retained) {
    drop_from_nvme(id, RemovalReason::evicted, store_.policy->value(id, store_.loop->now()),
                   std::move(then));
    return;
  }
  store_.later([then = std::move(then), key = entry.key] {
    then(error(StatusCode::kFailedPrecondition, "object " + key.hex() + " is in use or pinned"));
  });
}

}  // namespace terrace
