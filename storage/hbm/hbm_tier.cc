#include "storage/hbm/hbm_tier.h"
#include "storage/catalog/object_catalog.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/limits.h"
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
  const std::optional<uint32_t> hot = store_.catalog->hot_part_of(id);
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
      if (enough ||
          !store_.prices->worth(id, Tier::hbm, store_.policy->value_in(Tier::hbm, victim, now))) {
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

// Resizing the HBM tier: drops all copies and allocates the device memory again.

namespace {
constexpr Nanos kLook = milliseconds(5);
constexpr uint64_t kUnit = 2 * kMiB;  // smaller CUDA allocations can share memory and its handle
constexpr uint64_t kBytesMax = uint64_t{1} << 40;
}  // namespace

Status HbmTier::resize(std::shared_ptr<ResizePass> pass) {
  if (resizing_ != nullptr) {
    return error(StatusCode::kResourceExhausted, "resize: another one of hbm runs: wait for it");
  }
  if (!present()) return error(StatusCode::kUnavailable, "resize: the node has no hbm tier");
  if (!works()) {
    return error(StatusCode::kUnavailable, "resize: the device of the hbm tier does not answer");
  }
  if (pass->target < kUnit || pass->target > kBytesMax) {
    return error(StatusCode::kInvalidArgument,
                 "resize: hbm_bytes=" + std::to_string(pass->target) + ": 2 MiB to 1 TiB");
  }
  pass->target -= pass->target % kUnit;
  pass->bytes = capacity_bytes();
  resizing_ = std::move(pass);
  drop_all();
  take_back();
  resize_when_idle();
  return ok_status();
}

/// Waits until nothing uses the old memory: no running copy, no reader with a view, and no process
/// that has opened it.
void HbmTier::resize_when_idle() {
  if (resizing_->cancelled) {
    return end_resize(error(StatusCode::kCancelled, "resize: it was called off"));
  }
  if (!works()) {
    return end_resize(error(StatusCode::kUnavailable, "resize: a copy of the hbm tier hangs"));
  }
  if (transfers_.running() > 0 || map_.use_count() > 1 || lent_.use_count() > 1) {
    const bool held = map_.use_count() > 1;  // if not, the used space is only withheld as damaged
    resizing_->to_leave = held ? map_->capacity_bytes() - map_->free_bytes() : 0;
    store_.loop->arm(&resize_timer_, store_.loop->now() + kLook);
    return;
  }
  const uint64_t before = slab_->size_bytes();
  slab_.reset();  // the device may not have enough memory for both slabs
  const Status made = make_slab(resizing_->target);
  if (!made.ok() && !make_slab(before).ok()) {
    map_.reset();
    transfers_.give_up();
    log_error("event=hbm_given_up device=\"{}\": it does not give back what it had",
              accelerator_->name());
  }
  end_resize(made);
}

void HbmTier::end_resize(const Status& result) {
  store_.loop->disarm(&resize_timer_);
  std::exchange(resizing_, nullptr)->end(capacity_bytes(), result);
}

void HbmTier::stop() {
  stopped_ = true;
  take_back();
  if (resizing_ != nullptr) {
    end_resize(error(StatusCode::kUnavailable, "resize: the store closes"));
  }
}

// Access of other processes to the HBM tier's memory: which tenant has it, where copies are
// located, and revoking it.

void HbmTier::keep_for(DomainId domain) {
  // A process that opens the memory can read all data that was ever written to it. So no object of
  // another domain may have been copied before.
  TERRACE_CHECK(transfers_.started() == 0);
  only_for_ = domain;
}

/// Called for the first view, because most nodes never share this memory.
Status HbmTier::make_loan() {
  auto loan = std::make_shared<DeviceLoan>();
  const DeviceResult named = slab_->handle(&loan->handle);
  if (!named.ok()) {
    return error(StatusCode::kUnavailable,
                 accelerator_->name() + " does not share its memory: " + named.message);
  }
  loan->id = ++last_loan_;
  loan->bytes = slab_->size_bytes();
  loan->keeps = lent_;
  loan_ = std::move(loan);
  return ok_status();
}

StatusOr<DeviceView> HbmTier::view(uint32_t id, const ObjectHeader& header,
                                   const ObjectLayout& layout) {
  if (!present()) {
    return error(StatusCode::kFailedPrecondition, "the node has no hbm tier");
  }
  if (only_for_ == kNoDomain) {
    return error(StatusCode::kFailedPrecondition,
                 "hbm holds the objects of all tenants: set the node's option hbm-tenant");
  }
  if (!has_all(id) || !works() || store_.index[id].has(IndexEntry::unlinked)) {
    return error(StatusCode::kFailedPrecondition,
                 has(id) ? "only its first sections are in hbm: fetch it"
                         : "not in hbm: fetch it, which may bring it there");
  }
  const std::shared_ptr<HbmSpace>& space = copies_.at(id);
  if (loan_ == nullptr) TERRACE_RETURN_IF_ERROR(make_loan());
  DeviceView view{loan_, {}, space};
  for (uint32_t s = 0; s < header.sections.size(); ++s) {
    uint64_t left = header.sections[s].bytes;
    const SectorRange sectors = sectors_of(layout.section_offset(s), left);
    uint64_t skip = sectors.skip;
    for (const Extent& run : slice(space->extents(), sectors.offset, sectors.bytes)) {
      const uint64_t bytes = std::min(left, run.bytes() - skip);
      view.pieces.push_back({run.offset() + skip, bytes});
      left -= bytes;
      skip = 0;
    }
  }
  return view;
}

void HbmTier::take_back() {
  if (loan_ == nullptr) return;
  const uint64_t id = std::exchange(loan_, nullptr)->id;
  if (store_.on_device_recall) store_.on_device_recall(id);
}
}  // namespace terrace
