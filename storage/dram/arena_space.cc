#include "storage/dram/arena_space.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/check.h"
#include "storage/dram/arena.h"
#include "storage/dram/arena_slab.h"

namespace terrace {

ArenaSpace::~ArenaSpace() {
  arena_->free(this);
}

void ArenaSpace::memory(uint64_t offset, uint64_t bytes, std::vector<iovec>* out) const {
  TERRACE_CHECK(offset + bytes <= bytes_);
  for (const Extent& extent : extents_) {
    if (bytes == 0) return;
    if (offset >= extent.bytes()) {
      offset -= extent.bytes();
      continue;
    }
    const uint64_t take = std::min(bytes, extent.bytes() - offset);
    std::byte* const start = arena_->at(extent.block) + offset;
    if (!out->empty() &&
        static_cast<std::byte*>(out->back().iov_base) + out->back().iov_len == start) {
      out->back().iov_len += take;
    } else {
      out->push_back({start, take});
    }
    bytes -= take;
    offset = 0;
  }
}

std::span<const std::byte> ArenaSpace::first_run() const {
  return {arena_->at(extents_[0].block), std::min(extents_[0].bytes(), bytes_)};
}

void ArenaSpace::zero_from(uint64_t offset) {
  for (const Extent& extent : extents_) {
    const uint64_t kept = std::min(offset, extent.bytes());
    std::memset(arena_->at(extent.block) + kept, 0, extent.bytes() - kept);
    offset -= kept;
  }
}

void ArenaSpace::commit(uint64_t generation) {
  filling_since_.reset();
  for (size_t i = 0; i < extents_.size(); ++i) {
    SlabDirectoryEntry& entry = arena_->directory(extents_[i].block);
    entry.blocks = extents_[i].blocks;
    entry.next = i + 1 < extents_.size() ? extents_[i + 1].block : SlabDirectoryEntry::kLast;
  }
  arena_->directory(extents_[0].block).commit.store(generation, std::memory_order_release);
}

void ArenaSpace::mark_filling() {
  for (const Extent& extent : extents_) {
    SlabDirectoryEntry& entry = arena_->directory(extent.block);
    entry.next = SlabDirectoryEntry::kFilling;
    entry.blocks = extent.blocks;
  }
}

void ArenaSpace::uncommit() {
  arena_->directory(extents_[0].block).commit.store(0, std::memory_order_release);
}

void ArenaSpace::set_hold(Hold hold) {
  hold_ = hold;
  if (hold_ == marked_) {
    arena_->holds_.remove(this);
  } else {
    arena_->holds_.add(this);
  }
}

/// Updates the slabs' maps.
void ArenaSpace::mark_hold() {
  const Hold before = std::exchange(marked_, hold_);
  for (const Part& part : parts_) {
    ArenaSlab& slab = *arena_->slabs_[part.slab];
    slab.held.set_used(part.extents, hold_ != Hold::none);
    uint64_t bytes = 0;
    for (const Extent& extent : part.extents) bytes += extent.bytes();
    if (before == Hold::pinned) slab.pinned -= bytes;
    if (hold_ == Hold::pinned) slab.pinned += bytes;
  }
}
}  // namespace terrace
