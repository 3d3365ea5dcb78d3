// Adds and removes an object's copies in this node's tiers.
#include <utility>

#include "base/check.h"
#include "storage/catalog/object_catalog.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"

namespace terrace {

void ObjectCatalog::report_copy(uint32_t id, Tier tier) {
  const IndexEntry& entry = index_[id];
  if (!store_.on_tier_change || entry.has(IndexEntry::unlinked)) return;
  const TierMask after = entry.tiers();
  store_.on_tier_change({entry.key, entry.ns, static_cast<TierMask>(after ^ mask_of(tier)), after});
}

void ObjectCatalog::attach_dram(uint32_t id, std::shared_ptr<ArenaSpace> space) {
  IndexEntry& entry = index_[id];
  TERRACE_CHECK(entry.resident == kNoEntry);
  space->set_entry(id);
  space->set_since(store_.loop->now());
  const auto domain = static_cast<uint32_t>(space->domain());
  store_.dram_copies.add(&entry, std::move(space));
  entry.nvme_hits = 0;
  if (!entry.has(IndexEntry::unlinked)) store_.policy->entered(Tier::dram, domain, id);
  update_hold(id);
  store_.metrics.objects[kDram].add();
  report_copy(id, Tier::dram);
}

void ObjectCatalog::drop_dram(uint32_t id) {
  IndexEntry& entry = index_[id];
  if (entry.resident == kNoEntry) return;
  store_.policy->left(Tier::dram, id);
  // A transfer may still use the space when the entry already belongs to another object.
  ArenaSpace& space = *store_.dram_copies.of(entry);
  space.uncommit();
  space.set_entry(kNoEntry);
  space.set_hold(ArenaSpace::Hold::in_use);
  store_.dram_copies.remove(&entry);
  store_.metrics.objects[kDram].sub();
  report_copy(id, Tier::dram);
}

void ObjectCatalog::attach_nvme(uint32_t id, const NvmeCopy& copy) {
  IndexEntry& entry = index_[id];
  index_.set_extents(id, copy.space->extents());
  copy.space->keep();
  entry.header_crc = copy.header_crc;
  entry.set(IndexEntry::on_nvme);
  if (copy.durable) entry.set(IndexEntry::durable);
  entry.clear(IndexEntry::write_failed);
  if (!entry.has(IndexEntry::unlinked)) store_.policy->entered(Tier::nvme, nvme_list_of(entry), id);
  update_hold(id);
  store_.metrics.objects[kNvme].add();
  report_copy(id, Tier::nvme);
}

void ObjectCatalog::rewrite_nvme_copy(uint32_t id) {
  store_.nvme->withhold(index_.extents(id));
  remove_nvme_copy(id, [this, id](const Status&) {
    if (index_[id].has(IndexEntry::unlinked)) return;
    for (CatalogObserver* const observer : observers_) observer->nvme_copy_lost(id);
  });
}

void ObjectCatalog::remove_nvme_copy(uint32_t id, Then then) {
  IndexEntry& entry = index_[id];
  index_.clear_extents(id);
  store_.policy->left(Tier::nvme, id);
  entry.clear(IndexEntry::on_nvme);
  entry.clear(IndexEntry::durable);
  entry.set(IndexEntry::persisting);  // no new row before the old one is gone
  store_.metrics.objects[kNvme].sub();
  report_copy(id, Tier::nvme);
  pin(id);
  store_.rows->erase(entry.ns, entry.key, entry.generation,
                     [this, id, then = std::move(then)](const Status& result) {
                       index_[id].clear(IndexEntry::persisting);
                       settle(id);
                       then(result);
                       unpin(id);
                     });
}

void ObjectCatalog::replace_nvme_copy(uint32_t id, const NvmeCopy& copy) {
  IndexEntry& entry = index_[id];
  const std::span<const Extent> held = index_.extents(id);
  const std::vector<Extent> old(held.begin(), held.end());
  TERRACE_CHECK(!old.empty() && entry.pins > 0);
  index_.set_extents(id, copy.space->extents());
  copy.space->keep();
  entry.header_crc = copy.header_crc;
  entry.set(IndexEntry::durable);
  relist(id);
  const auto removal = removals_.find(id);
  if (removal != removals_.end() && removal->second.withhold) {
    store_.nvme->withhold(old);  // the object was quarantined meanwhile
  } else {
    replaced_.emplace(id, old);
  }
}

void ObjectCatalog::withhold_replaced_copy(uint32_t id) {
  const auto old = replaced_.extract(id);
  if (!old.empty()) store_.nvme->withhold(old.mapped());
}

void ObjectCatalog::free_replaced_copy(uint32_t id) {
  if (replaced_.empty()) return;
  const auto old = replaced_.extract(id);
  if (!old.empty()) store_.nvme->free(old.mapped(), index_[id].stored_bytes());
}

void ObjectCatalog::count_stay(uint32_t id) {
  if (store_.config.namespace_bytes_max == 0) return;
  using Stay = IndexEntry::Stay;
  IndexEntry& entry = index_[id];
  Stay now = entry.pins > 0 ? Stay::in_use : Stay::none;
  if (entry.retained) now = Stay::pinned;
  if (entry.has(IndexEntry::unlinked)) now = Stay::none;
  const Stay before = std::exchange(entry.stay, now);
  if (now == before) return;
  NamespaceUsage& usage = store_.usage.at(entry.ns);
  const auto bytes_of = [&usage](Stay why) -> uint64_t& {
    return why == Stay::pinned ? usage.pinned_bytes : usage.in_use_bytes;
  };
  if (before != Stay::none) bytes_of(before) -= entry.stored_bytes();
  if (now != Stay::none) bytes_of(now) += entry.stored_bytes();
}

void ObjectCatalog::update_hold(uint32_t id) {
  count_stay(id);
  const IndexEntry& entry = index_[id];
  const bool in_use = entry.pins > 0;
  if (entry.resident != kNoEntry) {
    using Hold = ArenaSpace::Hold;
    // A retained object may leave DRAM if NVMe has it or can store it.
    const bool may_leave = entry.has(IndexEntry::on_nvme) ||
                           (store_.nvme->present() && !entry.has(IndexEntry::write_failed));
    const Hold unused = entry.retained && !may_leave ? Hold::pinned : Hold::none;
    store_.dram_copies.of(entry)->set_hold(in_use ? Hold::in_use : unused);
  }
  store_.nvme->hold(index_.extents(id), in_use || entry.retained);
}

void ObjectCatalog::relist(uint32_t id) {
  const IndexEntry& entry = index_[id];
  if (!entry.has(IndexEntry::on_nvme) || entry.has(IndexEntry::unlinked)) return;
  // An object on a missing device is in no list, because its removal does not free usable space.
  if (store_.nvme->missing(entry.first_extent.device)) return;
  store_.policy->left(Tier::nvme, id);
  store_.policy->entered(Tier::nvme, nvme_list_of(entry), id);
}
}  // namespace terrace
