#include "storage/catalog/object_catalog.h"

#include <algorithm>
#include <cstring>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/cold_key.h"
#include "storage/catalog/object_io.h"
#include "storage/format/object_hints.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/policy/prompt_units.h"

namespace terrace {
namespace {

void write_to(std::span<const iovec> memory, const ObjectHeader& header, uint64_t header_bytes) {
  if (memory.size() == 1) {
    return encode(header, {static_cast<std::byte*>(memory[0].iov_base), header_bytes});
  }
  std::vector<std::byte> encoded(header_bytes);
  encode(header, encoded);
  size_t at = 0;
  for (const iovec& run : memory) {
    std::memcpy(run.iov_base, encoded.data() + at, run.iov_len);
    at += run.iov_len;
  }
}

/// Nothing that is stored says which of a chunk's two parts is the cold one. A client puts it last.
void pair_again(StoreParts& store, uint32_t id) {
  const IndexEntry& entry = store.index[id];
  const uint32_t other = store.index.find(entry.ns, cold_key(entry.key));
  if (other == kNoEntry) return;
  const bool cold = entry.generation > store.index[other].generation;
  store.catalog->link(cold ? id : other, cold ? other : id);
}
}  // namespace

ObjectWorth ObjectCatalog::worth_of(const ObjectFacts& facts) const {
  ObjectWorth worth;
  worth.name = block_name(facts.ns, facts.key);
  worth.bytes = facts.stored_bytes;
  const WorthHint said = unpack_worth(facts.worth).value_or(WorthHint());
  worth.recompute_s = static_cast<double>(said.recompute_us) * 1e-6;
  worth.importance = said.importance;
  if (facts.kept) worth.weight = weight_of(facts.kept->priority);
  worth.position = facts.position;
  worth.generation = facts.generation;
  return worth;
}

uint32_t ObjectCatalog::publish(const ObjectFacts& facts) {
  TERRACE_CHECK(index_.find(facts.ns, facts.key) == kNoEntry);  // an erase removes one entry only
  const uint32_t id = index_.insert(facts.ns, facts.key);
  IndexEntry& entry = index_[id];
  entry.generation = facts.generation;
  entry.logical_bytes = static_cast<uint32_t>(facts.logical_bytes);
  entry.stored_blocks = static_cast<uint32_t>(facts.stored_bytes / kSectorBytes);
  entry.header_blocks = static_cast<uint16_t>(facts.header_bytes / kSectorBytes);
  entry.sections = static_cast<uint16_t>(facts.sections);
  entry.worth = facts.worth;
  store_.usage.stored(facts.ns, facts.stored_bytes, facts.generation);
  if (facts.found_again) {
    if (!recovery_began_) recovery_began_ = store_.loop->now();
    store_.policy->known_again(id, worth_of(facts), *recovery_began_);
    pair_again(store_, id);
  } else {
    const Nanos now = store_.loop->now();
    store_.usage.used(facts.ns, now);
    store_.policy->known(id, worth_of(facts), now);
  }
  for (CatalogObserver* const observer : observers_) observer->object_added(id, facts);
  return id;
}

uint32_t ObjectCatalog::publish_in_dram(const ObjectHeader& header, uint64_t header_bytes,
                                        const std::shared_ptr<ArenaSpace>& space,
                                        const PromptPosition& position) {
  const uint32_t old = index_.find(header.ns, header.key);
  const bool retained = old != kNoEntry && index_[old].retained;
  if (old != kNoEntry) unlink(old, false, nullptr);
  std::vector<iovec> memory;
  space->memory(0, header_bytes, &memory);
  write_to(memory, header, header_bytes);
  space->commit(header.generation);
  ObjectFacts facts;
  facts.key = header.key;
  facts.ns = header.ns;
  facts.generation = header.generation;
  facts.logical_bytes = total_bytes(header.sections);
  facts.stored_bytes = space->bytes();
  facts.header_bytes = header_bytes;
  facts.sections = static_cast<uint32_t>(header.sections.size());
  ObjectHints hints = hints_of(header);
  facts.worth = hints.worth;
  facts.kept = std::move(hints.kept);
  facts.position = position;
  if (retained) {
    if (!facts.kept) facts.kept.emplace();
    facts.kept->pinned = true;
  }
  const uint32_t id = publish(facts);
  attach_dram(id, space);
  return id;
}

void ObjectCatalog::touch(uint32_t id) {
  store_.policy->used(id, store_.loop->now());
  store_.usage.used(index_[id].ns, store_.loop->now());
  for (CatalogObserver* const observer : observers_) observer->object_used(id);
}

void ObjectCatalog::link(uint32_t id, uint32_t parent) {
  if (index_[id].key == cold_key(index_[parent].key)) {
    index_[id].cold_part = true;
    index_[parent].cold_part = false;
    has_pairs_ = true;
  }
  store_.policy->follows(id, parent);
}

PromptPosition ObjectCatalog::position_of(uint32_t id) const {
  const PromptUnits& units = store_.policy->units();
  return units.position(units.of(id));
}

std::optional<uint32_t> ObjectCatalog::other_part(uint32_t id, bool cold) const {
  if (!has_pairs_ || index_[id].cold_part == cold) return std::nullopt;
  const uint32_t other = index_.find(index_[id].ns, cold_key(index_[id].key));
  return other != kNoEntry && index_[other].cold_part == cold ? std::optional(other) : std::nullopt;
}

void ObjectCatalog::set_copy(uint32_t id, bool copy) {
  constexpr float kCopyWeight = 0.25f;
  if (std::exchange(index_[id].copy, copy) == copy) return;
  store_.policy->reweigh(id, copy ? kCopyWeight : 1 / kCopyWeight);
}

void ObjectCatalog::will_change_hold(uint32_t id) const {
  if (const auto& copy = store_.dram_copies.of(index_[id])) copy->will_set_hold();
}

void ObjectCatalog::unpin(uint32_t id) {
  IndexEntry& entry = index_[id];
  TERRACE_CHECK(entry.pins > 0);
  if (--entry.pins > 0) return;
  free_replaced_copy(id);
  update_hold(id);
  if (entry.has(IndexEntry::unlinked)) release_if_unused(id);
}

void ObjectCatalog::evict(uint32_t id, RemovalReason reason, Then gone) {
  if (store_.policy->units().is_claimed(id, store_.loop->now())) {
    store_.metrics.claimed_evictions.add();
  } else if (reason == RemovalReason::evicted) {
    const DomainId domain = store_.domains.of(index_[id].ns);
    store_.displacements[domain].for_space += index_[id].stored_bytes();
  }
  for (CatalogObserver* const observer : observers_) observer->object_evicted(id);
  unlink(id, false, std::move(gone));
}

void ObjectCatalog::unlink(uint32_t id, bool withhold, Then gone) {
  IndexEntry& entry = index_[id];
  // Done first, even if pins keep the bytes for long: a restarted node must not find the object.
  if (entry.resident != kNoEntry) store_.dram_copies.of(entry)->uncommit();
  store_.usage.remove(entry.ns, &NamespaceUsage::bytes, entry.stored_bytes());
  store_.usage.remove(entry.ns, &NamespaceUsage::objects, 1);
  for (CatalogObserver* const observer : observers_) observer->object_unlinked(id);
  if (store_.on_tier_change && entry.tiers() != 0) {
    store_.on_tier_change({entry.key, entry.ns, entry.tiers(), 0});
  }
  store_.policy->left(Tier::dram, id);
  store_.policy->left(Tier::nvme, id);
  store_.policy->forgotten(id);
  index_.unlink(id);
  count_stay(id);
  PendingRemoval& removal = removals_[id];
  removal.withhold = withhold;
  if (gone) removal.gone.push_back(std::move(gone));
  if (!entry.has(IndexEntry::persisting)) settle(id);
  release_if_unused(id);
}

void ObjectCatalog::settle(uint32_t id) {
  IndexEntry& entry = index_[id];
  if (!entry.has(IndexEntry::unlinked) || entry.has(IndexEntry::row_pending)) return;
  entry.set(IndexEntry::row_pending);
  if (!entry.has(IndexEntry::on_nvme)) {
    store_.later([this, id] { row_gone(id, ok_status()); });
    return;
  }
  store_.metrics.objects[kNvme].sub();
  store_.rows->erase_for_good(entry.ns, entry.key, entry.generation,
                              [this, id](const Status& result) { row_gone(id, result); });
}

void ObjectCatalog::row_gone(uint32_t id, const Status& result) {
  IndexEntry& entry = index_[id];
  entry.clear(IndexEntry::row_pending);
  entry.clear(IndexEntry::on_nvme);
  PendingRemoval& removal = removals_[id];
  if (!result.ok()) removal.withhold = true;  // the row is still there
  const std::vector<Then> gone = std::exchange(removal.gone, {});
  release_if_unused(id);
  for (const Then& each : gone) each(result);
}

void ObjectCatalog::release_if_unused(uint32_t id) {
  IndexEntry& entry = index_[id];
  if (entry.pins > 0) return;
  drop_dram(id);
  if (entry.has(IndexEntry::row_pending)) return;
  const bool withhold = removals_[id].withhold;
  removals_.erase(id);
  retire_spare(id);
  if (withhold) withhold_replaced_copy(id);
  free_replaced_copy(id);
  const std::span<const Extent> held = index_.extents(id);
  const std::vector<Extent> extents(held.begin(), held.end());
  const uint64_t bytes = entry.stored_bytes();
  index_.release(id);
  if (!extents.empty()) {
    if (withhold) {
      store_.nvme->withhold(extents);
    } else {
      store_.nvme->free(extents, bytes);
    }
  }
  store_.update_gauges();
}

void ObjectCatalog::quarantine(uint32_t id, Tier tier) {
  IndexEntry& entry = index_[id];
  if (entry.has(IndexEntry::unlinked)) return;
  store_.metrics.quarantined_objects.add();
  const bool shown = tier == Tier::dram || entry.hbm != IndexEntry::HbmCopy::none;
  if (store_.on_quarantine && shown) store_.on_quarantine(entry.key);
  quarantines_.warning("quarantine key={} ns={} generation={} tier={}", entry.key,
                       static_cast<uint32_t>(entry.ns), entry.generation, name_of(tier));
  for (CatalogObserver* const observer : observers_) observer->object_damaged(id);
  const bool in_dram = entry.resident != kNoEntry;
  const bool has_spare = has_readable_spare(id) && !entry.has(IndexEntry::persisting);
  const bool other = tier == Tier::dram ? entry.has(IndexEntry::on_nvme) : in_dram || has_spare;
  log_removal(id, tier, RemovalReason::quarantined, !other);
  if (tier == Tier::dram) {
    if (in_dram) store_.dram_copies.of(entry)->withhold();
    if (entry.has(IndexEntry::on_nvme)) {
      drop_dram(id);
    } else {
      unlink(id, true, nullptr);
    }
  } else if (has_spare) {
    fall_back_to_spare(id);
  } else if (in_dram && !entry.has(IndexEntry::persisting)) {
    rewrite_nvme_copy(id);
  } else {
    unlink(id, true, nullptr);
  }
  store_.update_gauges();
}

void ObjectCatalog::log_removal(uint32_t id, Tier tier, RemovalReason reason, bool last,
                                double price) {
  const IndexEntry& entry = index_[id];
  const Nanos now = store_.loop->now();
  const double value = store_.policy->value_in(tier, id, now);
  Removal gone;
  gone.key = entry.key;
  gone.ns = entry.ns;
  gone.tier = tier;
  gone.reason = reason;
  gone.last = last;
  gone.at = now;
  gone.bytes = entry.stored_bytes();
  gone.value = static_cast<float>(value);
  gone.price = static_cast<float>(price);
  store_.removals.add(gone);
  const auto t = static_cast<size_t>(tier);
  store_.metrics.removals[t][static_cast<size_t>(reason)].add();
  if (reason != RemovalReason::evicted) return;
  const Nanos last_use = store_.policy->facts(id, now).last_use;
  const auto idle = std::chrono::duration_cast<milliseconds>(now - last_use);
  store_.metrics.eviction_idle_ms[t].record_us(
      static_cast<uint64_t>(std::max<int64_t>(0, idle.count())));
  constexpr double kScale = 1e9;
  store_.metrics.evicted_value_e9[t].add(
      static_cast<uint64_t>(value * static_cast<double>(gone.bytes) * kScale));
}

// Adds and removes an object's copies in this node's tiers.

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
  retire_spare(id);
  store_.rows->erase(entry.ns, entry.key, entry.generation,
                     [this, id, then = std::move(then)](const Status& result) {
                       index_[id].clear(IndexEntry::persisting);
                       if (!result.ok()) withhold_replaced_copy(id);
                       settle(id);
                       then(result);
                       unpin(id);
                     });
}

void ObjectCatalog::replace_nvme_copy(uint32_t id, const NvmeCopy& copy, bool keep_old) {
  IndexEntry& entry = index_[id];
  const std::span<const Extent> held = index_.extents(id);
  const std::vector<Extent> old(held.begin(), held.end());
  TERRACE_CHECK(!old.empty() && entry.pins > 0);
  index_.set_extents(id, copy.space->extents());
  copy.space->keep();
  const uint32_t old_crc = std::exchange(entry.header_crc, copy.header_crc);
  entry.set(IndexEntry::durable);
  relist(id);
  const SpareCopy* const spare = spare_of(id);
  if (spare != nullptr && spare->extents[0].device == entry.first_extent.device) retire_spare(id);
  const auto removal = removals_.find(id);
  if (removal != removals_.end() && removal->second.withhold) {
    store_.nvme->withhold(old);  // the object was quarantined meanwhile
  } else if (keep_old) {
    attach_spare(id, {old, old_crc});
  } else {
    replaced_.emplace(id, old);
  }
}

void ObjectCatalog::withhold_replaced_copy(uint32_t id) {
  while (const auto old = replaced_.extract(id)) store_.nvme->withhold(old.mapped());
}

void ObjectCatalog::free_replaced_copy(uint32_t id) {
  if (replaced_.empty()) return;
  while (const auto old = replaced_.extract(id)) {
    store_.nvme->free(old.mapped(), index_[id].stored_bytes());
  }
}

MetadataRow ObjectCatalog::current_row(uint32_t id, const RetentionRecord* kept) const {
  MetadataRow row = row_of(index_[id], index_.extents(id), kept);
  row.position = position_of(id);
  if (const SpareCopy* const spare = spare_of(id)) row.spare = *spare;
  return row;
}

void ObjectCatalog::count_stay(uint32_t id) {
  if (!store_.has_quota) return;
  using Stay = IndexEntry::Stay;
  IndexEntry& entry = index_[id];
  Stay now = entry.pins > 0 ? Stay::in_use : Stay::none;
  if (entry.retained) now = Stay::pinned;
  if (entry.has(IndexEntry::unlinked)) now = Stay::none;
  const Stay before = std::exchange(entry.stay, now);
  if (now == before) return;
  const auto field_of = [](Stay why) {
    return why == Stay::pinned ? &NamespaceUsage::pinned_bytes : &NamespaceUsage::in_use_bytes;
  };
  if (before != Stay::none) store_.usage.remove(entry.ns, field_of(before), entry.stored_bytes());
  if (now != Stay::none) store_.usage.add(entry.ns, field_of(now), entry.stored_bytes());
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
