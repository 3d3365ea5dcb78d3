#include "storage/hbm/hbm_tier.h"
#include "storage/catalog/object_catalog.h"

#include <algorithm>
#include <utility>

#include "base/system/log.h"
#include "storage/catalog/object_io.h"
#include "storage/catalog/tier_prices.h"
#include "storage/hbm/hbm_space.h"
#include "storage/nvme/staging.h"

namespace terrace {

HbmTier::HbmTier(StoreParts& store, std::shared_ptr<Accelerator> accelerator)
    : store_(store),
      accelerator_(std::move(accelerator)),
      transfers_(store, accelerator_ == nullptr ? "none" : accelerator_->name(),
                 [this] {
                   drop_all();
                   take_back();
                 }),
      resize_timer_([this] { resize_when_idle(); }) {}

HbmTier::~HbmTier() {
  store_.loop->disarm(&resize_timer_);
  if (hanging() == 0 && lent_.use_count() == 1) return;
  // The device or other processes may still use this memory, so it is never freed.
  struct Rest {
    std::unique_ptr<DeviceSlab> slab;
    std::shared_ptr<Accelerator> accelerator;
    std::shared_ptr<void> touched;
  };
  static auto* const for_ever = new std::vector<Rest>;
  for_ever->push_back({std::move(slab_), accelerator_, transfers_.leave()});
}

Status HbmTier::open() {
  return present() ? make_slab(store_.config.hbm_bytes) : ok_status();
}

Status HbmTier::make_slab(uint64_t bytes) {
  const DeviceResult made = accelerator_->make_slab(bytes, &slab_);
  if (!made.ok()) {
    return error(StatusCode::kResourceExhausted, "hbm_bytes=" + std::to_string(bytes) + " on " +
                                                     accelerator_->name() + ": " + made.message +
                                                     " (lower it, or free memory of the device)");
  }
  map_ = std::make_shared<ExtentMap>(0, bytes);
  log_info("event=hbm_tier device=\"{}\" bytes={}", accelerator_->name(), map_->capacity_bytes());
  return ok_status();
}

void HbmTier::host_memory(std::span<std::byte> memory, bool comes) {
  if (!present() || memory.empty()) return;
  const DeviceResult said =
      comes ? accelerator_->expect_host(memory) : accelerator_->forget_host(memory);
  if (!said.ok()) log_warning("event=hbm_host_memory error=\"{}\"", said.message);
}

// Copies in.

void HbmTier::object_used(uint32_t id) {
  if (stopped_ || resizing_ != nullptr || !works() || coming_.size() >= kCopiesInMax) return;
  const IndexEntry& entry = store_.index[id];
  if (entry.resident == kNoEntry || has(id) || coming_.contains(id)) return;
  if (only_for_ != kNoDomain && store_.domains.of(entry.ns) != only_for_) return;
  const std::shared_ptr<ArenaSpace>& source = store_.dram_copy(id);
  if (!source->verified()) return;
  const std::shared_ptr<HbmSpace> space = room_for(id, *source);
  if (space == nullptr) return store_.metrics.hbm_unworthy.add();
  std::vector<iovec> memory;
  source->memory(0, space->bytes(), &memory);
  coming_.emplace(id, true);
  transfers_.start(HbmTransfers::Direction::in, slab_.get(), space, 0, memory, source,
                   [this, id, generation = entry.generation, space](const Status& result) {
                     came(id, generation, space, result);
                   });
}

void HbmTier::came(uint32_t id, uint64_t generation, const std::shared_ptr<HbmSpace>& space,
                   const Status& result) {
  const bool wanted = coming_.extract(id).mapped();
  if (!wanted || !result.ok() || stopped_ || resizing_ != nullptr || !works()) return;
  if (store_.index.same(id, generation) == nullptr) return;  // removed meanwhile
  copies_[id] = space;
  const bool whole = space->bytes() == store_.index[id].stored_bytes();
  store_.index[id].hbm = whole ? IndexEntry::HbmCopy::whole : IndexEntry::HbmCopy::part;
  store_.policy->entered(Tier::hbm, kList, id);
  store_.catalog->report_copy(id, Tier::hbm);
  store_.metrics.writes[kHbm].add();
  store_.metrics.write_bytes[kHbm].add(space->bytes());
  const std::optional<uint32_t> hot = store_.policy->hot_part_of(id);
  if (!hot || has(*hot)) return;
  object_used(*hot);  // a cold part is of no use here without its hot part
  if (!coming_.contains(*hot)) drop(id);
}

std::shared_ptr<HbmSpace> HbmTier::room_for(uint32_t id, const ArenaSpace& source) {
  if (!store_.prices->worth(id, Tier::hbm, price())) return nullptr;
  std::shared_ptr<HbmSpace> space = room_for_all(id);
  return space != nullptr ? space : room_for_first(id, source);
}

std::shared_ptr<HbmSpace> HbmTier::room_for_first(uint32_t id, const ArenaSpace& source) {
  const IndexEntry& entry = store_.index[id];
  const StatusOr<ObjectHeader> header = read_arena_header(source, entry);
  if (!header.ok()) return nullptr;
  const ObjectLayout layout(uint64_t{entry.header_blocks} * kSectorBytes, *header);
  for (size_t sections = header->sections.size() / 2; sections > 0; sections /= 2) {
    const uint64_t end = layout.section_offset(static_cast<uint32_t>(sections));
    const uint64_t bytes = end / kSectorBytes * kSectorBytes;
    if (bytes < kFirstBytesMin) return nullptr;
    StatusOr<std::vector<Extent>> extents = map_->allocate(bytes);
    if (extents.ok()) return std::make_shared<HbmSpace>(map_, std::move(*extents), bytes);
  }
  return nullptr;
}

std::shared_ptr<HbmSpace> HbmTier::room_for_all(uint32_t id) {
  const uint64_t bytes = store_.index[id].stored_bytes();
  if (bytes > capacity_bytes()) return nullptr;
  // Free space is divided into size classes, so the object may not fit into the space that was
  // freed. Then evict more.
  for (uint64_t goal = bytes; goal <= 2 * capacity_bytes(); goal *= 2) {
    StatusOr<std::vector<Extent>> extents = map_->allocate(bytes);
    if (extents.ok()) return std::make_shared<HbmSpace>(map_, std::move(*extents), bytes);
    std::vector<uint32_t> victims;
    uint64_t won = 0;
    size_t seen = 0;
    const Nanos now = store_.loop->now();
    store_.policy->walk(Tier::hbm, kList, now, [&](uint32_t victim) {
      const bool enough = won >= goal || seen++ == 4 * kVictimsMax || victims.size() == kVictimsMax;
      if (enough || !store_.prices->worth(id, Tier::hbm, store_.policy->value(victim, now))) {
        return EvictionPolicy::Visit::stop;
      }
      // Dropping a copy that is being read or viewed frees no space.
      if (copies_.at(victim).use_count() > 1) return EvictionPolicy::Visit::passed;
      victims.push_back(victim);
      won += copies_.at(victim)->bytes();
      return EvictionPolicy::Visit::taken;
    });
    if (victims.empty()) return nullptr;
    for (const uint32_t victim : victims) {
      store_.metrics.evictions[kHbm].add();
      store_.metrics.evicted_bytes[kHbm].add(copies_.at(victim)->bytes());
      drop(victim);
    }
    store_.prices->tell(Tier::hbm, price());
  }
  return nullptr;
}

void HbmTier::drop(uint32_t id) {
  if (const auto it = coming_.find(id); it != coming_.end()) it->second = false;
  if (copies_.erase(id) == 0) return;
  store_.index[id].hbm = IndexEntry::HbmCopy::none;
  store_.policy->left(Tier::hbm, id);
  store_.catalog->report_copy(id, Tier::hbm);
}

void HbmTier::damaged(uint32_t id) {
  const IndexEntry& entry = store_.index[id];
  quarantines_.warning("quarantine key={} ns={} generation={} tier=hbm", entry.key,
                       static_cast<uint32_t>(entry.ns), entry.generation);
  store_.metrics.crc_failures_hbm.add();
  // Also if another read has already dropped the copy, because views of it may still exist.
  if (store_.on_quarantine) store_.on_quarantine(entry.key);
  const auto it = copies_.find(id);
  // If other processes have the memory open, a write by one of them is more likely than a defect of
  // the memory, so the space is reused.
  if (it != copies_.end() && loan_ == nullptr) it->second->withhold();
  drop(id);
}

void HbmTier::drop_all() {
  for (auto& [id, wanted] : coming_) wanted = false;
  while (!copies_.empty()) drop(copies_.begin()->first);
}

// Copies out.

uint64_t HbmTier::bytes_of(uint32_t id) const {
  const auto found = copies_.find(id);
  return found == copies_.end() ? 0 : found->second->bytes();
}

double HbmTier::price() const {
  return store_.prices->of_list(Tier::hbm, kList, free_bytes(), capacity_bytes());
}

void HbmTier::update_gauges() {
  store_.metrics.capacity_bytes[kHbm].set(capacity_bytes());
  store_.metrics.used_bytes[kHbm].set(capacity_bytes() - free_bytes());
  store_.metrics.objects[kHbm].set(objects());
}

bool HbmTier::has_all(uint32_t id) const {
  return has(id) && bytes_of(id) == store_.index[id].stored_bytes();
}

bool HbmTier::serves(uint32_t id, uint64_t end) const {
  const size_t reads_max = std::max<size_t>(1, store_.staging->buffers() / 4);
  return end <= bytes_of(id) && reading_ < reads_max;
}

void HbmTier::read(uint32_t id, uint64_t offset, std::span<const iovec> into,
                   std::shared_ptr<void> hold, Then then) {
  store_.metrics.reads[kHbm].add();
  for (const iovec& run : into) store_.metrics.read_bytes[kHbm].add(run.iov_len);
  ++reading_;
  transfers_.start(HbmTransfers::Direction::out, slab_.get(), copies_.at(id), offset, into,
                   std::move(hold), [this, then = std::move(then)](const Status& result) {
                     --reading_;
                     then(result);
                   });
}
}  // namespace terrace
