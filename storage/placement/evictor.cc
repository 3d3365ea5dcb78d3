#include "storage/placement/evictor.h"

#include <algorithm>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/catalog/tier_prices.h"
#include "storage/dram/arena.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/nvme_write_admission.h"
#include "storage/placement/nvme_writer.h"
#include "storage/placement/slab_balancer.h"
#include "storage/placement/write_back.h"
#include "storage/shared/shared_tier.h"

namespace terrace {

void Evictor::kick() {
  if (kicked_) return;
  kicked_ = true;
  store_.later([this] { step(); });
}

void Evictor::step() {
  kicked_ = false;
  const bool more_dram = step_dram();
  const bool more_nvme = step_nvme();
  store_.update_gauges();
  tell_prices();
  if (more_dram || more_nvme) kick();
}

void Evictor::tell_prices() {
  double dram = 0;
  for (const auto& [domain, holding] : store_.arena->holdings()) {
    dram = std::max(dram, store_.prices->dram(DomainId{domain}));
  }
  store_.prices->tell(Tier::dram, dram);
  store_.prices->tell(Tier::hbm, store_.hbm->price());
  store_.prices->tell(Tier::nvme, store_.prices->nvme());
}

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
  candidate.may_demote = nvme_price >= 0 && !entry.has(IndexEntry::on_nvme) &&
                         !entry.has(IndexEntry::write_failed) &&
                         store_.admission->admits(id, nvme_price);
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
                        bool may_demote) const {
  const double nvme_price = tier == Tier::dram ? demotion_price(may_demote) : -1;
  std::vector<EvictCandidate> candidates;
  uint64_t found = 0;
  uint64_t free = 0;  // unpinned candidates
  if (need > 0 && victims_max > 0) {
    store_.policy->walk(tier, list, store_.loop->now(), [&](uint32_t id) {
      using Visit = EvictionPolicy::Visit;
      candidates.push_back(tier == Tier::dram   ? dram_candidate(id, nvme_price)
                           : tier == Tier::nvme ? nvme_candidate(id)
                                                : quota_candidate(id));
      const bool pinned = candidates.back().pinned;
      if (!pinned) {
        found += candidates.back().bytes;
        ++free;
      }
      const bool enough = found >= need || free >= std::min<uint64_t>(victims_max, kScanMax);
      if (enough || candidates.size() - free >= kPinnedMax) return Visit::stop;
      return pinned ? Visit::passed : Visit::taken;
    });
  }
  return plan_eviction(candidates, need);
}

/// The price of the space that evicting these objects frees: the highest of their values.
double Evictor::price_of(const std::vector<uint32_t>& ids) const {
  double most = 0;
  for (uint32_t id : ids) most = std::max(most, store_.policy->value(id, store_.loop->now()));
  return most;
}

uint64_t Evictor::surplus_objects() const {
  const uint64_t limit = store_.config.objects_max;
  const uint64_t spare = std::max<uint64_t>(1, limit * store_.config.watermark_permille / 1000);
  const uint64_t objects = store_.index.count();
  return objects + spare > limit ? objects + spare - limit : 0;
}

void Evictor::count_from_dram(uint32_t id, RemovalReason reason, double price) {
  store_.catalog->log_removal(id, Tier::dram, reason, !store_.index[id].has(IndexEntry::on_nvme),
                              price);
  store_.metrics.evictions[kDram].add();
  store_.metrics.evicted_bytes[kDram].add(store_.dram_copy(id)->allocated_bytes());
}

void Evictor::carry_out_in_dram(const EvictPlan& victims, uint64_t victims_max) {
  const double price = price_of(victims.drop);
  for (uint32_t id : victims.drop) {
    if (victims_max-- == 0) break;
    count_from_dram(id, RemovalReason::evicted, price);
    if (store_.index[id].has(IndexEntry::on_nvme)) {
      store_.catalog->drop_dram(id);
    } else {
      const IndexEntry& entry = store_.index[id];
      if (store_.nvme->present() && !store_.shared->has(entry.ns, entry.key)) {
        store_.metrics.evictions_undemoted.add();
      }
      store_.catalog->evict(id, nullptr);
    }
  }
  for (uint32_t id : victims.demote) store_.write_back->write_back(id, true);
}

uint64_t Evictor::evict_dram(DomainId domain, uint64_t need, bool may_demote,
                             uint64_t victims_max) {
  if (victims_max == 0) return 0;
  const EvictPlan victims =
      plan(Tier::dram, static_cast<uint32_t>(domain), need, victims_max, may_demote);
  carry_out_in_dram(victims, victims_max);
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
  carry_out_in_dram(plan_eviction(candidates, ~uint64_t{0}), ~uint64_t{0});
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
    evict_dram(DomainId{domain}, ~uint64_t{0}, false, objects);
    objects -= std::min(objects, before - store_.index.count());
    if (objects == 0) return;
  }
}

uint64_t Evictor::evict_nvme(uint64_t need, uint64_t whole, uint64_t victims_max) {
  // Space is free again only when the row of its object is deleted.
  if (!store_.rows->failure().ok()) return 0;
  EvictPlan victims;
  for (const auto& [value, list] : store_.prices->nvme_lists(whole)) {
    victims = plan(Tier::nvme, list, need, victims_max, false);
    if (!victims.drop.empty()) break;
  }
  const double price = price_of(victims.drop);
  uint64_t won = 0;
  for (uint32_t id : victims.drop) {
    if (victims_max-- == 0) break;
    won += drop_from_nvme(id, RemovalReason::evicted, price, nullptr);
  }
  return won;
}

uint64_t Evictor::evict_from_namespace(NamespaceId ns, uint64_t need) {
  const EvictPlan victims = plan(kQuotaLists, static_cast<uint32_t>(ns), need, kScanMax, false);
  const double price = price_of(victims.drop);
  for (const uint32_t id : victims.drop) drop_from_node(id, RemovalReason::quota, price);
  return victims.dropped_bytes;
}

void Evictor::drop_from_node(uint32_t id, RemovalReason reason, double price) {
  if (store_.index[id].has(IndexEntry::on_nvme)) {
    drop_from_nvme(id, reason, price, nullptr);
  } else {
    count_from_dram(id, reason, price);
    store_.catalog->evict(id, nullptr);
  }
}

/// A cold part on NVMe does not keep its hot part in DRAM, which may leave without being written.
/// The cold part would stay, and not fit a hot part that an engine computes again.
void Evictor::object_evicted(uint32_t id) {
  const std::optional<uint32_t> cold = store_.policy->cold_part_of(id);
  if (!cold || store_.index[*cold].ns != store_.index[id].ns) return;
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
  nvme_pending_ += bytes;
  ++rows_pending_;
  store_.catalog->evict(id, [this, bytes, gone = std::move(gone)](const Status& result) {
    nvme_pending_ -= bytes;
    --rows_pending_;
    kick();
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

uint64_t Evictor::lacking(DomainId domain) const {
  const Arena::Holding& held = store_.arena->holding(domain);
  const uint64_t free = held.free + store_.arena->unowned_bytes();
  const uint64_t mark = store_.config.watermark(held.capacity);
  return free < mark ? mark - free : 0;
}

std::shared_ptr<ArenaSpace> Evictor::dram_space(DomainId domain, uint64_t bytes, bool put) {
  store_.balancer->used(domain);
  std::shared_ptr<ArenaSpace> space = store_.arena->allocate(domain, bytes);
  if (space == nullptr) store_.balancer->want(domain);
  // Otherwise the node would evict all that it may, and still have no space for the object.
  const bool can_win = space == nullptr && store_.arena->fits_after_eviction(domain, bytes);
  for (const bool may_demote : {true, false}) {
    if (!can_win) break;
    if (!may_demote && !(put && store_.write_back->behind())) break;
    // Each region of a slab serves one size class, so the freed space may not fit the object. In
    // that case, free more.
    uint64_t goal = bytes;
    for (uint64_t won = 0; space == nullptr && won < store_.arena->capacity_bytes(); goal *= 2) {
      const uint64_t now = evict_dram(domain, goal, may_demote);
      if (now == 0) break;
      won += now;
      space = store_.arena->allocate(domain, bytes);
      if (now < goal && space == nullptr) break;  // plan() reached its limits; later turns continue
    }
  }
  if (space == nullptr) {
    Wanted& wanted = dram_wanted_[static_cast<uint32_t>(domain)];
    if (wanted.bytes == 0) wanted.since = store_.loop->now();
    wanted.bytes = std::max(wanted.bytes, bytes);
  }
  if (space == nullptr || lacking(domain) > 0) kick();
  return space;
}

std::string Evictor::why_full(DomainId domain, uint64_t bytes) const {
  if (store_.arena->fits_after_eviction(domain, bytes)) {
    return "objects there are leaving for it, some by way of nvme: try again";
  }
  const Arena::Held held = store_.arena->held_in(domain);
  return std::to_string(held.pinned) + " bytes there are pinned and " +
         std::to_string(held.in_use) +
         " are in use by readers, leases and writes; it does not fit beside them, so nothing was "
         "evicted: unpin objects, try again when they are not in use, or raise dram_bytes";
}

bool Evictor::step_dram() {
  std::vector<uint32_t> domains;
  for (const auto& [domain, holding] : store_.arena->holdings()) domains.push_back(domain);
  for (const auto& [domain, wanted] : dram_wanted_) {
    if (store_.arena->holding(DomainId{domain}).slabs.empty()) domains.push_back(domain);
  }
  bool more = false;
  for (uint32_t domain : domains) more |= step_domain(DomainId{domain});
  return more;
}

bool Evictor::step_domain(DomainId domain) {
  const auto it = dram_wanted_.find(static_cast<uint32_t>(domain));
  uint64_t wanted = it == dram_wanted_.end() ? 0 : it->second.bytes;
  if (wanted > 0 && store_.arena->allocate(domain, wanted) != nullptr) {
    const auto waited =
        std::chrono::duration_cast<microseconds>(store_.loop->now() - it->second.since);
    store_.metrics.time_to_free[kDram].record_us(static_cast<uint64_t>(waited.count()));
    dram_wanted_.erase(it);
    wanted = 0;
  }
  uint64_t need = lacking(domain);
  if (need == 0 && wanted == 0) return false;
  const bool coming = store_.balancer->want(domain);
  if (coming && wanted == 0) return false;  // the new slab is enough
  const bool can_win = wanted > 0 && store_.arena->fits_after_eviction(domain, wanted);
  if (can_win) need = std::max(need, wanted);
  const uint64_t won = need > 0 ? evict_dram(domain, need, true) : 0;
  // Now only a write-back or a new slab can help. The evictor runs again after either.
  if (won == 0 && wanted > 0 && !coming) dram_wanted_.erase(it);
  return won > 0 && wanted > 0;
}

bool Evictor::step_nvme() {
  store_.nvme_writer->retry();
  const uint64_t wanted = store_.nvme_writer->wanted_bytes();
  const uint64_t free = store_.nvme->free_bytes() + nvme_pending_;
  const uint64_t mark = store_.config.watermark(store_.nvme->capacity_bytes());
  uint64_t need = free < mark ? mark - free : 0;
  if (wanted == 0) {
    nvme_goal_ = 0;
  } else if (nvme_pending_ == 0) {
    nvme_goal_ = std::max(wanted, 2 * nvme_goal_);
    need = std::max(need, nvme_goal_);
  }
  if (rows_pending_ >= kRowsMax) return false;
  uint64_t won = need > 0 ? evict_nvme(need, wanted, kRowsMax) : 0;
  if (const uint64_t surplus = surplus_objects(); surplus > 0) {
    const uint64_t gone = evict_nvme(~uint64_t{0}, 0, surplus);
    won += gone;
    // All objects are only in DRAM: they have not been written back, or could not be.
    const bool only_in_dram = gone == 0 && rows_pending_ == 0 && store_.rows->failure().ok();
    if (only_in_dram) evict_surplus_from_dram(surplus);
  }
  if (wanted == 0 || won > 0 || nvme_pending_ > 0) return false;
  store_.nvme_writer->give_up_first();
  nvme_goal_ = 0;
  return store_.nvme_writer->wanted_bytes() > 0;
}
}  // namespace terrace
