// The arena's memory: its range of addresses, the slabs in it, and the start of their worker.
#include <sys/mman.h>

#include <algorithm>
#include <utility>

#include "base/limits.h"
#include "storage/dram/arena.h"
#include "storage/dram/arena_slab.h"

namespace terrace {

/// Reserves addresses for `bytes`, in whole slabs. False: errno has the reason.
bool Arena::reserve(uint64_t bytes) {
  const uint64_t slots = (bytes + slab_bytes_ - 1) / slab_bytes_;
  const uint64_t addresses = slots * slab_bytes_ + kHugePageBytes;
  void* const reserved =
      ::mmap(nullptr, addresses, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
  if (reserved == MAP_FAILED) return false;
  reserved_ = static_cast<std::byte*>(reserved);
  reserved_bytes_ = addresses;
  const auto misaligned = reinterpret_cast<uintptr_t>(reserved) % kHugePageBytes;
  base_ = reserved_ + (misaligned == 0 ? 0 : kHugePageBytes - misaligned);
  slots_max_ = std::min(slots, ExtentMap::kBytesMax / slab_bytes_);
  return true;
}

void Arena::append_slab(uint64_t bytes) {
  const uint64_t at = slabs_.size() * slab_bytes_;
  std::optional<uint32_t> node;
  if (!numa_nodes_.empty()) node = numa_nodes_[slabs_.size() % numa_nodes_.size()];
  slabs_.push_back(std::make_unique<ArenaSlab>(base_ + at, at, bytes, huge_pages_, node));
}

Status Arena::map_new(uint32_t index) {
  ArenaSlab& slab = *slabs_[index];
  slab.epoch = ++epoch_;
  TERRACE_RETURN_IF_ERROR(slab.memory.map(retention_.owner(), slab.epoch));
  retention_.offer(index, slab.memory);
  return ok_status();
}

/// Recovered slabs are populated first, because they hold objects already.
void Arena::start_worker() {
  for (const bool recovered : {true, false}) {
    for (uint32_t i = 0; i < slabs_.size(); ++i) {
      if (slabs_[i]->recovered == recovered) order_.push_back(i);
    }
  }
  std::vector<SlabWorker::Slab> slabs;
  for (const uint32_t index : order_) {
    ArenaSlab& slab = *slabs_[index];
    slabs.push_back({index, &slab.memory});
    if (slab.state == ArenaSlab::State::unowned) unowned_.push_back(index);
  }
  if (populate_threads_ > 0) {
    worker_.start(std::move(slabs), lock_, populate_threads_);
  } else {
    worker_.start_without_thread(slab_count_);
  }
}

bool Arena::add() {
  const auto absent = std::find_if(slabs_.begin(), slabs_.end(), [](const auto& slab) {
    return slab->state == ArenaSlab::State::absent;
  });
  const auto index = static_cast<uint32_t>(absent - slabs_.begin());
  if (absent == slabs_.end()) {
    if (slabs_.size() == slots_max_) return false;
    append_slab(slab_bytes_);
  }
  submit(index, SlabJob::Work::add, kNoDomain);
  return true;
}
}  // namespace terrace
