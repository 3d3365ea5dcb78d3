#include "client/pool/slot_ring.h"

#include <algorithm>
#include <iterator>

namespace terrace {
namespace {
/// Slots begin at multiples of 16 bytes, because the kernel copies other addresses byte by byte.
uint64_t slot_bytes(uint64_t bytes) {
  return (bytes + 15) / 16 * 16;
}
}  // namespace

StatusOr<std::unique_ptr<SlotRing>> SlotRing::create(Submitter* submitter, EngineDevice* device,
                                                     uint64_t bytes) {
  TERRACE_ASSIGN_OR_RETURN(auto memory, PinnedMemory::allocate(device, bytes));
  TERRACE_ASSIGN_OR_RETURN(const RegionId region, submitter->register_memory(memory->span()));
  return std::unique_ptr<SlotRing>(new SlotRing(device, std::move(memory), region));
}

SlotRing::SlotRing(EngineDevice* device, std::unique_ptr<PinnedMemory> memory, RegionId region)
    : device_(device), memory_(std::move(memory)), region_(region), free_({{0, bytes()}}) {}

bool SlotRing::has_room(uint64_t bytes) {
  const MutexLock lock(&mutex_);
  return std::ranges::any_of(free_,
                             [bytes](const auto& run) { return run.second >= slot_bytes(bytes); });
}

bool SlotRing::could_hold(uint64_t bytes) const {
  return slot_bytes(bytes) <= this->bytes();
}

std::span<std::byte> SlotRing::take(uint64_t bytes) {
  const uint64_t needed = slot_bytes(bytes);
  const MutexLock lock(&mutex_);
  const auto found = std::find_if(free_.begin(), free_.end(),
                                  [needed](const auto& run) { return run.second >= needed; });
  if (found == free_.end()) return {};
  const auto [offset, room] = *found;
  free_.erase(found);
  if (room > needed) free_[offset + needed] = room - needed;
  return memory_->span().subspan(offset, bytes);
}

void SlotRing::give_back(std::span<std::byte> slot) {
  device_->discard(slot);
  const MutexLock lock(&mutex_);
  const auto run = free_.emplace(offset_of(slot), slot_bytes(slot.size())).first;
  if (const auto next = std::next(run); next != free_.end()) {
    if (run->first + run->second == next->first) {
      run->second += next->second;
      free_.erase(next);
    }
  }
  if (run == free_.begin()) return;
  if (const auto before = std::prev(run); before->first + before->second == run->first) {
    before->second += run->second;
    free_.erase(run);
  }
}

uint64_t SlotRing::offset_of(std::span<const std::byte> bytes) const {
  return static_cast<uint64_t>(bytes.data() - memory_->span().data());
}

Fragment SlotRing::fragment(uint64_t object_offset, std::span<const std::byte> bytes) const {
  return {object_offset, region_, offset_of(bytes), bytes.size()};
}
}  // namespace terrace
