#include "storage/placement/evictor.h"

#include <algorithm>
#include <unordered_set>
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

bool Evictor::leaves_with(Tier tier, uint32_t id, const EvictCandidate& victim) const {
  const PromptUnits& units = parts_.policy->units();
  if (units.same_unit(id, victim.id)) return true;
  // A request would keep the runs behind a lost checkpoint for its whole prefill, although its
  // engine computes them again. NVMe keeps them, because that saves their next write.
  if (tier != Tier::dram || tier != units.lowest_tier()) return false;
  const uint32_t unit = units.of(victim.id);
  if (unit == kNoEntry || victim.pinned || victim.has_slower_copy) return false;
  const bool is_in_window = units.same_last_window(id, victim.id);
  return (is_in_window || units.of(id) == units.parent(unit)) && units.strands_parent(unit);
}

Evictor::Demotion Evictor::demotion(bool is_wanted) const {
  return {is_wanted && parts_.nvme->works() && parts_.rows->failure().ok()};
}

Evictor::Write Evictor::decide_write(uint32_t id, Demotion* to_nvme) const {
  if (to_nvme->may_skip && parts_.admission->skips(id)) {
    to_nvme->has_skipped = true;
    return Write::skipped;
  }
  return parts_.admission->admits(id, &to_nvme->price) ? Write::admitted : Write::refused;
}

EvictCandidate Evictor::dram_candidate(uint32_t id, Demotion* to_nvme) const {
  const IndexEntry& entry = index_[id];
  EvictCandidate candidate;
  candidate.id = id;
  candidate.pinned = entry.pins > 0;
  candidate.bytes = parts_.dram_copies->of(index_[id])->allocated_bytes();
  // A copy in a shared tier that hangs does not count.
  const bool shared = parts_.shared->has(entry.ns, entry.key) && parts_.shared->works(entry.ns);
  // Nor does a copy on a device that does not answer.
  const bool slower =
      entry.has(IndexEntry::on_nvme) && parts_.nvme->serves({&entry.first_extent, 1});
  candidate.has_slower_copy = slower || shared;
  candidate.may_demote = to_nvme->is_possible && !candidate.pinned && !candidate.has_slower_copy &&
                         !entry.has(IndexEntry::on_nvme) && !entry.has(IndexEntry::write_failed) &&
                         (entry.queued || decide_write(id, to_nvme) == Write::admitted);
  if (entry.retained && !entry.has(IndexEntry::on_nvme)) {
    // A pinned object stays on this node. It is demoted to NVMe whatever its value. If that is
    // impossible, it stays in DRAM.
    candidate.has_slower_copy = false;
    candidate.may_demote = to_nvme->is_possible && !entry.has(IndexEntry::write_failed);
    candidate.pinned |= !candidate.may_demote;
  }
  return candidate;
}

EvictCandidate Evictor::nvme_candidate(uint32_t id) const {
  EvictCandidate candidate;
  candidate.id = id;
  candidate.pinned = index_[id].pins > 0;
  candidate.bytes = NvmeMap::bytes_of(index_.extents(id));
  return candidate;
}

EvictCandidate Evictor::quota_candidate(uint32_t id) const {
  const IndexEntry& entry = index_[id];
  EvictCandidate candidate;
  candidate.id = id;
  // While the index cannot be written, the space of an object on NVMe would not be free.
  const bool stuck = entry.has(IndexEntry::on_nvme) && !parts_.rows->failure().ok();
  candidate.pinned = entry.pins > 0 || entry.retained || stuck;
  candidate.bytes = entry.stored_bytes();
  return candidate;
}

EvictPlan Evictor::plan(Tier tier, uint32_t list, uint64_t need, uint64_t victims_max,
                        Unwritten unwritten) const {
  if (victims_max == 0) return {};
  Demotion to_nvme = demotion(unwritten != Unwritten::drop);
  const PromptUnits& units = parts_.policy->units();
  std::vector<EvictCandidate> candidates;
  std::unordered_set<uint32_t> prefixes_of_puts;
  uint64_t found = 0;
  uint64_t free = 0;  // unpinned candidates
  parts_.policy->walk(tier, list, parts_.clock->now(), [&](uint32_t id) {
    using Visit = EvictionPolicy::Visit;
    const bool has_room = found >= need;
    if (has_room && (candidates.empty() || !leaves_with(tier, id, candidates.back())))
      return Visit::stop;
    EvictCandidate& its = candidates.emplace_back(tier == Tier::dram ? dram_candidate(id, &to_nvme)
                                                  : tier == Tier::nvme ? nvme_candidate(id)
                                                                       : quota_candidate(id));
    // The policy keeps these prefixes only in the lowest tier, which may not have this object.
    if (tier < units.lowest_tier() && !its.has_slower_copy && !its.may_demote) {
      if (prefixes_of_puts.empty() && units.is_next_to_put(units.of(id))) {
        prefixes_of_puts = units.prefixes_of_puts();
      }
      its.pinned |= prefixes_of_puts.contains(units.of(id)) && !units.unreachable(id);
    }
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
  if (to_nvme.has_skipped) {
    // A later victim may have admitted the segment of a skipped one.
    for (EvictCandidate& its : candidates) {
      if (!its.pinned && !its.may_demote) its = dram_candidate(its.id, &to_nvme);
    }
  }
  return plan_eviction(candidates, ~uint64_t{0});
}

/// Whether the object's unit has objects of another namespace.
bool Evictor::spans_namespaces(uint32_t id) const {
  const PromptUnits& units = parts_.policy->units();
  if (units.of(id) == kNoEntry) return false;
  for (uint32_t other = units.first(units.of(id)); other != kNoEntry; other = units.next(other)) {
    if (index_[other].ns != index_[id].ns) return true;
  }
  return false;
}

/// Removes the last copy on this node.
void Evictor::evict(uint32_t id, RemovalReason reason, std::function<void(Status)> gone) {
  const IndexEntry& entry = index_[id];
  PromptUnits& units = parts_.policy->units();
  // Two deployments of a model share their units, and the quota of one must not harm the other.
  const bool has_other_users = reason == RemovalReason::quota && spans_namespaces(id);
  const Nanos now = parts_.clock->now();
  const bool is_elsewhere = units.is_claimed(id, now) || parts_.shared->has(entry.ns, entry.key);
  if (!has_other_users && !is_elsewhere) {
    units.lose(units.of(id), block_name(entry.ns, entry.key), now);
  }
  evict_cold_part(id, reason);
  parts_.catalog->evict(id, reason, std::move(gone));
}

/// The price of the space that evicting these objects frees: the highest of their values.
double Evictor::price_of(Tier tier, const std::vector<uint32_t>& ids) const {
  double most = 0;
  for (uint32_t id : ids)
    most = std::max(most, parts_.policy->value_in(tier, id, parts_.clock->now()));
  return most;
}

void Evictor::count_from_dram(uint32_t id, RemovalReason reason, double price) {
  parts_.catalog->log_removal(id, Tier::dram, reason, !index_[id].has(IndexEntry::on_nvme), price);
  parts_.metrics->evictions[kDram].add();
  parts_.metrics->evicted_bytes[kDram].add(parts_.dram_copies->of(index_[id])->allocated_bytes());
}

void Evictor::count_unwritten(uint32_t id, Demotion* to_nvme) {
  const IndexEntry& entry = index_[id];
  if (entry.has(IndexEntry::on_nvme) || parts_.shared->has(entry.ns, entry.key)) return;
  if (entry.queued || entry.has(IndexEntry::write_failed) || !to_nvme->is_possible)
    return parts_.metrics->evictions_undemoted.add();
  const Write write = decide_write(id, to_nvme);
  if (write == Write::admitted) parts_.metrics->evictions_undemoted.add();
  if (write == Write::skipped) parts_.metrics->demotions_skipped.add();
}

void Evictor::carry_out_in_dram(const EvictPlan& victims, bool may_skip) {
  const double price = price_of(Tier::dram, victims.drop);
  if (parts_.nvme->present()) {
    Demotion to_nvme = demotion(true);
    to_nvme.may_skip = may_skip;
    // Before any leaves, because the loss of one shard makes the others worthless.
    for (uint32_t id : victims.drop) count_unwritten(id, &to_nvme);
  }
  for (uint32_t id : victims.drop) {
    count_from_dram(id, RemovalReason::evicted, price);
    if (index_[id].has(IndexEntry::on_nvme)) {
      parts_.catalog->drop_dram(id);
    } else {
      evict(id, RemovalReason::evicted, nullptr);
    }
  }
  for (uint32_t id : victims.demote) parts_.write_back->write_back(id, true);
}

uint64_t Evictor::evict_dram(DomainId domain, uint64_t need, Unwritten unwritten,
                             uint64_t victims_max) {
  const EvictPlan victims =
      plan(Tier::dram, static_cast<uint32_t>(domain), need, victims_max, unwritten);
  carry_out_in_dram(victims, /*may_skip=*/true);
  return victims.dropped_bytes;
}

void Evictor::evict_from_dram(std::span<const uint32_t> ids, bool may_wait) {
  Demotion to_nvme = demotion(may_wait || !parts_.write_back->behind());
  to_nvme.may_skip = false;  // they may be in the middle of their prompts
  std::vector<EvictCandidate> candidates;
  for (uint32_t id : ids) {
    // The space of an unlinked object is freed when its last user is done.
    if (!index_[id].has(IndexEntry::unlinked)) {
      candidates.push_back(dram_candidate(id, &to_nvme));
    }
  }
  carry_out_in_dram(plan_eviction(candidates, ~uint64_t{0}), to_nvme.may_skip);
}

void Evictor::evict_surplus_from_dram(uint64_t objects) {
  if (objects == 0) return;
  std::vector<std::pair<uint64_t, uint32_t>> domains;  // number of objects, domain
  for (const auto& [domain, holding] : parts_.arena->holdings()) {
    domains.emplace_back(parts_.policy->size(Tier::dram, domain), domain);
  }
  std::sort(domains.rbegin(), domains.rend());
  for (const auto& [size, domain] : domains) {
    const uint64_t before = index_.count();
    evict_dram(DomainId{domain}, ~uint64_t{0}, Unwritten::drop, objects);
    objects -= std::min(objects, before - index_.count());
    if (objects == 0) return;
  }
}

/// Takes the wanted device, and otherwise the one with the lowest price.
EvictPlan Evictor::plan_nvme(uint64_t need, uint64_t whole, uint64_t victims_max,
                             std::optional<uint16_t> device) const {
  const NvmeTier::DeviceIndexes possible = parts_.nvme->devices_that_make_room(whole);
  if (possible.size() == 1) return plan(Tier::nvme, possible.front(), need, victims_max);
  if (device && std::ranges::count(possible, *device) > 0) {
    EvictPlan victims = plan(Tier::nvme, *device, need, victims_max);
    if (!victims.drop.empty()) return victims;
  }
  for (const auto& [value, list] : parts_.prices->nvme_lists(whole)) {
    EvictPlan victims = plan(Tier::nvme, list, need, victims_max);
    if (!victims.drop.empty()) return victims;
  }
  return {};
}

uint64_t Evictor::evict_nvme(uint64_t need, uint64_t whole, uint64_t victims_max,
                             std::optional<uint16_t> device) {
  // Space is free again only when the row of its object is deleted.
  if (!parts_.rows->failure().ok()) return 0;
  const EvictPlan victims = plan_nvme(need, whole, victims_max, device);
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
  if (index_[id].has(IndexEntry::on_nvme)) {
    drop_from_nvme(id, reason, price, std::move(gone));
  } else {
    count_from_dram(id, reason, price);
    evict(id, reason, std::move(gone));
  }
}

/// A cold part on NVMe does not keep its hot part in DRAM, which may leave without being written.
/// The cold part would stay, and not fit a hot part that an engine computes again.
void Evictor::evict_cold_part(uint32_t id, RemovalReason reason) {
  const std::optional<uint32_t> cold = parts_.catalog->cold_part_of(id);
  if (!cold) return;
  parts_.later([this, reason, part = *cold, generation = index_[*cold].generation] {
    if (parts_.gate->closed() || index_.same(part, generation) == nullptr) return;
    if (quota_candidate(part).pinned) return;
    drop_from_node(part, reason, parts_.policy->value(part, parts_.clock->now()));
    parts_.space_changed();
  });
}

uint64_t Evictor::drop_from_nvme(uint32_t id, RemovalReason reason, double price,
                                 std::function<void(Status)> gone) {
  parts_.catalog->log_removal(id, Tier::nvme, reason, true, price);
  const uint64_t bytes = NvmeMap::bytes_of(index_.extents(id));
  parts_.metrics->evictions[kNvme].add();
  parts_.metrics->evicted_bytes[kNvme].add(bytes);
  leaving_nvme_.bytes += bytes;
  ++leaving_nvme_.rows;
  evict(id, reason, [this, bytes, gone = std::move(gone)](const Status& result) {
    leaving_nvme_.bytes -= bytes;
    --leaving_nvme_.rows;
    parts_.space_changed();
    if (gone) gone(result);
  });
  return bytes;
}

void Evictor::evict_from_nvme(uint32_t id, std::function<void(Status)> then) {
  const IndexEntry& entry = index_[id];
  if (entry.pins == 0 && !entry.retained) {
    drop_from_nvme(id, RemovalReason::evicted, parts_.policy->value(id, parts_.clock->now()),
                   std::move(then));
    return;
  }
  parts_.later([then = std::move(then), key = entry.key] {
    then(error(StatusCode::kFailedPrecondition, "object " + key.hex() + " is in use or pinned"));
  });
}

}  // namespace terrace
