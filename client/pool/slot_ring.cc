#include "client/pool/slot_ring.h"

#include <algorithm>
#include <iterator>

#include "base/system/log.h"
#include "base/system/memory_file.h"

namespace terrace {
namespace {
/// Slots begin at multiples of 16 bytes, because the kernel copies other addresses byte by byte.
uint64_t slot_bytes(uint64_t bytes) {
  return (bytes + 15) / 16 * 16;
}
}  // namespace

StatusOr<std::unique_ptr<SlotRing>> SlotRing::create(Submitter* submitter, EngineDevice* device,
                                                     uint64_t bytes, bool shared) {
  TERRACE_ASSIGN_OR_RETURN(AlignedBuffer buffer, AlignedBuffer::allocate(bytes));
  StatusOr<Fd> file = shared ? move_to_sealed_file("terrace-save-ring", buffer.span()) : Fd();
  if (!file.ok()) {
    log_warning("event=save_ring_not_shared error=\"{}: saves need one more copy\"", file.status());
  }
  TERRACE_ASSIGN_OR_RETURN(auto memory, PinnedMemory::pin(device, std::move(buffer)));
  TERRACE_ASSIGN_OR_RETURN(const RegionId region, submitter->register_memory(memory->span()));
  if (file.ok() && *file) submitter->share_region(region, memory->span(), *std::move(file));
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
