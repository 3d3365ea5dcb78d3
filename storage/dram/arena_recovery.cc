#include "storage/dram/arena_recovery.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "storage/dram/arena_slab.h"

namespace terrace {

/// Maps a retained file as slab `index`. False: the file was refused.
bool ArenaRecovery::adopt(uint32_t index, SlabRetention::Slab* retained) {
  ArenaSlab& slab = *arena_.slabs_[index];
  const SlabHeader& header = retained->header;
  Status mapped = ok_status();
  if (retained->file.name != slab_name(header.uuid)) {
    mapped = error(StatusCode::kInvalidArgument, "its header is that of " + slab_name(header.uuid));
  } else {
    mapped = slab.memory.adopt(&retained->file.file, header);
  }
  if (!mapped.ok()) {
    arena_.retention_.refuse(std::move(retained->file), RecoveryRefusal::file, mapped.to_string());
    return false;
  }
  slab.epoch = header.epoch;
  slab.recovered = true;
  return true;
}

std::vector<uint32_t> ArenaRecovery::slabs() const {
  std::vector<uint32_t> out;
  for (uint32_t i = 0; i < arena_.slabs_.size(); ++i) {
    if (arena_.slabs_[i]->recovered) out.push_back(i);
  }
  return out;
}

SlabDirectories ArenaRecovery::directories() const {
  SlabDirectories all;
  all.slab_blocks = arena_.slab_bytes_ / ExtentMap::kBlockBytes;
  for (const std::unique_ptr<ArenaSlab>& slab : arena_.slabs_) {
    all.slabs.push_back(slab->recovered ? slab->memory.directory()
                                        : std::span<SlabDirectoryEntry>());
  }
  return all;
}

bool ArenaRecovery::was_claimed(uint32_t slab) const {
  const SlabMemory& memory = arena_.slabs_[slab]->memory;
  if (memory.claim_word().load(std::memory_order_acquire) != 0) return true;
  const std::span<SlabDirectoryEntry> entries = memory.directory();  // should be zeros then
  return std::any_of(entries.begin(), entries.end(), [](const SlabDirectoryEntry& entry) {
    return entry.blocks != 0 || entry.commit.load(std::memory_order_relaxed) != 0;
  });
}

void ArenaRecovery::assign(uint32_t index, DomainId domain) {
  ArenaSlab& slab = *arena_.slabs_[index];
  TERRACE_CHECK(slab.recovered && slab.state == ArenaSlab::State::unowned && domain != kNoDomain);
  arena_.taken_ += slab.space.capacity_bytes();
  slab.domain = domain;
  slab.exported = true;  // the earlier run may have exported it
  slab.memory.claim_word().store(1, std::memory_order_release);
  arena_.restore(index);
}

std::shared_ptr<ArenaSpace> ArenaRecovery::recover(DomainId domain, uint64_t bytes,
                                                   std::span<const Extent> extents) {
  auto space = std::shared_ptr<ArenaSpace>(new ArenaSpace(&arena_, domain, bytes));
  space->verified_ = false;
  uint64_t left = bytes;
  for (size_t first = 0; first < extents.size();) {
    const uint32_t index = arena_.slab_of(extents[first].block);
    size_t end = first;
    uint64_t taken = 0;
    while (end < extents.size() && arena_.slab_of(extents[end].block) == index) {
      taken += extents[end++].bytes();
    }
    // All parts but the last are whole MiBs, so their bytes are what they allocated.
    const uint64_t part = end == extents.size() ? left : taken;
    ArenaSlab& slab = *arena_.slabs_[index];
    const auto run = extents.subspan(first, end - first);
    const bool again = std::any_of(space->parts_.begin(), space->parts_.end(),
                                   [&](const ArenaSpace::Part& p) { return p.slab == index; });
    const bool of_domain =
        slab.recovered && slab.state == ArenaSlab::State::owned && slab.domain == domain;
    if (again || !of_domain || part == 0 || part > left || !slab.space.claim(run, part).ok()) {
      return nullptr;  // the parts so far are free again
    }
    arena_.add_part(space.get(), index, part, {run.begin(), run.end()});
    left -= part;
    first = end;
  }
  return left == 0 ? space : nullptr;
}

Status ArenaRecovery::discard(uint32_t index, RecoveryRefusal why) {
  ArenaSlab& slab = *arena_.slabs_[index];
  TERRACE_CHECK(slab.recovered && arena_.empty(index));
  if (slab.state == ArenaSlab::State::owned) {
    arena_.disown(index);
    arena_.taken_ -= slab.space.capacity_bytes();
    slab.state = ArenaSlab::State::unowned;
    slab.domain = kNoDomain;
  }
  slab.recovered = false;
  slab.exported = false;
  arena_.retention_.refuse({slab.memory.name(), slab.memory.take_file()}, why,
                           "no object of it was recovered");
  return arena_.map_new(index);
}

/// For blocks that a device may still write to, because the earlier run was killed meanwhile.
void ArenaRecovery::withhold_filling(uint32_t index, SlabDirectoryEntry* entry, uint32_t block) {
  ArenaSlab& slab = *arena_.slabs_[index];
  for (uint32_t i = 0; i < entry->blocks; ++i) {
    const Extent one{block + i, 1};
    if (!slab.space.claim({&one, 1}, one.bytes()).ok()) continue;  // of an object, or outside
    slab.held.set_used({&one, 1}, true);
    slab.withheld += one.bytes();
    arena_.withheld_ += one.bytes();
    arena_.used_ += one.bytes();
    arena_.room_changed(index, slab.space.free_bytes() + one.bytes());
  }
  --entry->next;  // counts the restarts for which the blocks stay withheld
}

/// Clears the directory entries of objects that were not recovered. Their blocks will hold other
/// objects, so the next run must not find them.
void ArenaRecovery::clean(uint32_t index) {
  const std::span<SlabDirectoryEntry> entries = arena_.slabs_[index]->memory.directory();
  const uint64_t first = index * (arena_.slab_bytes_ / ExtentMap::kBlockBytes);
  std::vector<bool> recovered(entries.size(), false);
  for (const ArenaSpace* space : arena_.slabs_[index]->spaces) {
    for (const Extent& extent : space->extents_) {
      if (arena_.slab_of(extent.block) == index) recovered[extent.block - first] = true;
    }
  }
  for (size_t at = 0; at < entries.size(); ++at) {
    SlabDirectoryEntry& entry = entries[at];
    if (recovered[at]) continue;
    const bool committed = entry.commit.load(std::memory_order_relaxed) != 0;
    const bool filling = !committed && entry.next <= SlabDirectoryEntry::kFilling &&
                         entry.next > SlabDirectoryEntry::kFillingOver;
    if (filling && entry.blocks <= entries.size() - at) {
      withhold_filling(index, &entry, static_cast<uint32_t>(first + at));
      continue;
    }
    if (committed) entry.commit.store(0, std::memory_order_release);
    if (entry.blocks != 0) entry.blocks = 0;
    if (entry.next != 0) entry.next = 0;
  }
}

void ArenaRecovery::finish() {
  if (!arena_.order_.empty()) return;  // create() recovered no slab and started the worker
  for (const uint32_t index : slabs()) clean(index);
  arena_.start_worker();
}

uint64_t ArenaRecovery::refused(RecoveryRefusal why) const {
  return arena_.retention_.refused(why);
}
}  // namespace terrace
