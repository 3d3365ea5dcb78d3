#include "storage/dram/arena.h"

#include <sys/mman.h>

#include <algorithm>
#include <cerrno>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/limits.h"
#include "base/system/cpu.h"
#include "base/system/machine_memory.h"
#include "storage/dram/arena_recovery.h"
#include "storage/dram/arena_slab.h"

namespace terrace {
namespace {

/// Slabs in which an allocation may fail although they have enough free bytes. Then eviction frees
/// more, so that the time does not grow with the arena.
constexpr size_t kSlabsTriedMax = 32;

/// Otherwise the kernel would fill one NUMA node first, and all loads would share its bandwidth.
std::vector<uint32_t> nodes_for_slabs(const StoreConfig& config) {
  if (config.numa_node) return {*config.numa_node};
  std::vector<uint32_t> nodes = numa_nodes_of(cpus_of_this_thread());
  if (nodes.size() < 2) nodes.clear();
  return nodes;
}
}  // namespace

Arena::Arena(const StoreConfig& config, const RetainedSlabs& retained)
    : populate_threads_(config.populate_memory ? config.populate_threads : 0),
      lock_(config.lock_memory),
      huge_pages_{config.huge_pages, config.transparent_huge_pages},
      numa_nodes_(nodes_for_slabs(config)),
      slab_bytes_(config.slab_size()),
      retention_(retained.keeper, retained.owner),
      worker_(retention_) {}

StatusOr<std::unique_ptr<Arena>> Arena::create(const StoreConfig& config, RetainedSlabs* retained) {
  RetainedSlabs none;
  if (retained == nullptr) retained = &none;
  auto arena = std::unique_ptr<Arena>(new Arena(config, *retained));
  SlabRetention& retention = arena->retention_;
  arena->slab_bytes_ = retention.slab_bytes_for(config, retained->files);
  // Address space costs nothing, and lets the arena grow later. If the process may not have as
  // much, it reserves only what it needs now.
  const uint64_t more = std::min(machine_memory_bytes(), ExtentMap::kBytesMax);
  if (!arena->reserve(std::max(config.dram_bytes, more)) && !arena->reserve(config.dram_bytes)) {
    return errno_status(errno, "arena of " + std::to_string(config.dram_bytes) + " bytes");
  }
  const SlabGeometry geometry{arena->slab_bytes_, config.dram_bytes};
  for (uint32_t i = 0; i < geometry.slabs(); ++i) arena->append_slab(geometry.bytes_of(i));
  arena->slab_count_ = geometry.slabs();
  arena->capacity_ = config.dram_bytes;
  auto matched = retention.match(std::move(retained->files), geometry);
  arena->epoch_ = retention.newest_epoch();
  ArenaRecovery recovery(*arena);
  for (uint32_t i = 0; i < geometry.slabs(); ++i) {
    const auto found = matched.find(i);
    if (found != matched.end() && recovery.adopt(i, &found->second)) continue;
    TERRACE_RETURN_IF_ERROR(arena->map_new(i));
  }
  if (recovery.slabs().empty()) arena->start_worker();  // else ArenaRecovery::finish() does
  return arena;
}

Arena::~Arena() {
  worker_.stop();
  if (abandoned_) return;  // mapped until the process ends
  for (const std::unique_ptr<ArenaSlab>& slab : slabs_) slab->memory.unmap_meta();
  if (reserved_ != nullptr) ::munmap(reserved_, reserved_bytes_);
}

void Arena::add_part(ArenaSpace* space, uint32_t index, uint64_t bytes,
                     std::vector<Extent> extents) {
  ArenaSlab& slab = *slabs_[index];
  uint64_t taken = 0;
  for (const Extent& extent : extents) taken += extent.bytes();
  space->extents_.insert(space->extents_.end(), extents.begin(), extents.end());
  space->allocated_ += taken;
  slab.held.set_used(extents, true);
  space->parts_.push_back({index, bytes, slab.spaces.size(), std::move(extents)});
  slab.spaces.push_back(space);
  used_ += taken;
  room_changed(index, slab.space.free_bytes() + taken);
}

void Arena::room_changed(uint32_t index, uint64_t free_before) {
  const ArenaSlab& slab = *slabs_[index];
  if (slab.state != ArenaSlab::State::owned) return;
  Holding& held = holdings_[static_cast<uint32_t>(slab.domain)];
  held.free += slab.space.free_bytes() - free_before;
  auto entry = held.by_room.extract({free_before, index});
  entry.value().first = slab.space.free_bytes();
  held.by_room.insert(std::move(entry));
}

/// The slabs over which an object may be spread.
std::vector<uint32_t> Arena::emptiest(DomainId domain, uint64_t bytes) const {
  std::vector<uint32_t> slabs;
  for (const auto& [free, slab] : holding(domain).by_room) {
    if (free < kMiB || slabs.size() == kSlabsTriedMax + bytes / kMiB) break;
    slabs.push_back(slab);
  }
  return slabs;
}

bool Arena::take_part(ArenaSpace* space, uint32_t index, uint64_t bytes) {
  StatusOr<std::vector<Extent>> extents = slabs_[index]->space.allocate(bytes);
  if (!extents.ok()) return false;
  space->filling_since_ = sweeps_;
  add_part(space, index, bytes, *std::move(extents));
  return true;
}

std::shared_ptr<ArenaSpace> Arena::allocate(DomainId domain, uint64_t bytes) {
  TERRACE_CHECK(domain != kNoDomain);
  auto space = std::shared_ptr<ArenaSpace>(new ArenaSpace(this, domain, bytes));
  size_t tried = 0;
  for (const auto& [free, slab] : holding(domain).by_room) {
    if (free < bytes || tried++ == kSlabsTriedMax) break;
    if (take_part(space.get(), slab, bytes)) return space;
  }
  if (holding(domain).slabs.size() > 1 && holding(domain).free >= bytes) {
    if (spread(space.get(), emptiest(domain, bytes))) return space;
    space = std::shared_ptr<ArenaSpace>(new ArenaSpace(this, domain, bytes));  // frees the parts
  }
  if (unowned_.empty()) return nullptr;
  const uint32_t fresh = unowned_.front();
  if (slab_free_bytes(fresh) >= bytes) {
    claim(fresh, domain);
    if (take_part(space.get(), fresh, bytes)) return space;
    return_untouched(fresh);
  }
  return spread_with_unowned(domain, bytes);
}

/// Allocates whole MiBs in each slab, as many as fit.
bool Arena::spread(ArenaSpace* space, const std::vector<uint32_t>& over) {
  uint64_t left = space->bytes_;
  for (size_t i = 0; i < over.size() && left > 0; ++i) {
    uint64_t ask = std::min(left, slab_free_bytes(over[i]) / kMiB * kMiB);
    while (ask > 0 && !take_part(space, over[i], ask)) ask = ask / 2 / kMiB * kMiB;
    left -= ask;
  }
  return left == 0;
}

std::shared_ptr<ArenaSpace> Arena::spread_with_unowned(DomainId domain, uint64_t bytes) {
  uint64_t within_reach = 0;  // in whole MiBs
  for (uint32_t slab : holding(domain).slabs) within_reach += slab_free_bytes(slab) / kMiB * kMiB;
  std::vector<uint32_t> claimed;
  while (!unowned_.empty() && within_reach < bytes) {
    claimed.push_back(unowned_.front());
    within_reach += slab_free_bytes(unowned_.front());
    claim(unowned_.front(), domain);
  }
  auto space = std::shared_ptr<ArenaSpace>(new ArenaSpace(this, domain, bytes));
  // Newest slabs first: they are empty, so the object has fewer parts.
  const std::vector<uint32_t>& own = holding(domain).slabs;
  const std::vector<uint32_t> over(own.rbegin(), own.rend());
  if (within_reach >= bytes && spread(space.get(), over)) return space;
  space.reset();
  for (uint32_t slab : claimed) return_untouched(slab);
  return nullptr;
}

void Arena::free(ArenaSpace* space) {
  if (space->parts_.empty()) return;
  holds_.remove(space);
  space->hold_ = space->withheld_ ? ArenaSpace::Hold::in_use : ArenaSpace::Hold::none;
  space->mark_hold();
  if (!leaving_) {
    space->uncommit();
    if (overwriting_) space->zero_from(space->filling_since_ ? 0 : space->bytes_);
    for (const Extent& extent : space->extents_) {
      directory(extent.block).blocks = 0;
      directory(extent.block).next = 0;
    }
  }
  for (const ArenaSpace::Part& part : space->parts_) {
    ArenaSlab& slab = *slabs_[part.slab];
    ArenaSpace* const last = slab.spaces.back();
    for (ArenaSpace::Part& moved : last->parts_) {
      if (moved.slab == part.slab) moved.position = part.position;
    }
    slab.spaces[part.position] = last;
    slab.spaces.pop_back();
    uint64_t bytes = 0;
    for (const Extent& extent : part.extents) bytes += extent.bytes();
    if (space->withheld_) {
      withheld_ += bytes;
      slab.withheld += bytes;
      continue;
    }
    slab.space.free(part.extents, part.bytes);
    used_ -= bytes;
    room_changed(part.slab, slab.space.free_bytes() - bytes);
  }
}

SlabDirectoryEntry& Arena::directory(uint32_t block) {
  return slabs_[slab_of(block)]->memory.entry(block);
}

std::span<std::byte> Arena::memory_of(uint32_t slab) {
  return slabs_[slab]->memory.data();
}

std::span<const std::byte> Arena::meta(uint32_t slab) const {
  return slabs_[slab]->memory.meta();
}

uint64_t Arena::slab_free_bytes(uint32_t slab) const {
  return slabs_[slab]->space.free_bytes();
}
}  // namespace terrace
