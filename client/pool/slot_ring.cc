#include "client/pool/slot_ring.h"

#include <functional>

#include "base/system/memory_file.h"

namespace terrace {

StatusOr<std::unique_ptr<SlotRing>> SlotRing::create(Submitter* submitter, EngineDevice* device,
                                                     uint64_t bytes, bool shared) {
  TERRACE_ASSIGN_OR_RETURN(AlignedBuffer buffer, AlignedBuffer::allocate(bytes));
  StatusOr<Fd> file = shared ? move_to_sealed_file("terrace-save-ring", buffer.span()) : Fd();
  if (!file.ok()) {
    submitter->fallbacks()->add("nodes cannot map the save ring (" + file.status().message() +
                                "), so a save takes one more copy; raise the limits of memory and "
                                "open files");
  }
  TERRACE_ASSIGN_OR_RETURN(auto memory, PinnedMemory::pin(device, std::move(buffer)));
  TERRACE_ASSIGN_OR_RETURN(const RegionId region, submitter->register_memory(memory->span()));
  if (file.ok() && *file) submitter->share_region(region, memory->span(), *std::move(file));
  return std::unique_ptr<SlotRing>(new SlotRing(device, std::move(memory), region));
}

SlotRing::SlotRing(EngineDevice* device, std::unique_ptr<PinnedMemory> memory, RegionId region)
    : device_(device), memory_(std::move(memory)), region_(region), free_(bytes()) {}

void SlotRing::set_mirror(std::span<std::byte> addresses, RegionId region) {
  mirror_ = addresses;
  mirror_region_ = region;
}

std::span<std::byte> SlotRing::mirrored(std::span<std::byte> slot) const {
  const uint64_t offset = offset_of(slot);
  return offset + slot.size() <= mirror_.size() ? mirror_.subspan(offset, slot.size()) : slot;
}

bool SlotRing::in_mirror(std::span<const std::byte> bytes) const {
  const std::less<const std::byte*> before;
  return !before(bytes.data(), mirror_.data()) &&
         before(bytes.data(), mirror_.data() + mirror_.size());
}

bool SlotRing::has_room(uint64_t bytes) {
  const MutexLock lock(&mutex_);
  return free_.has_room(bytes);
}

bool SlotRing::could_hold(uint64_t bytes) const {
  return FreeRanges::rounded(bytes) <= this->bytes();
}

std::span<std::byte> SlotRing::take(uint64_t bytes, NodeId holder) {
  const MutexLock lock(&mutex_);
  const std::optional<uint64_t> offset = free_.take(bytes);
  if (!offset) return {};
  if (holder != kAnyNode) held_[holders_[*offset] = holder] += bytes;
  return memory_->span().subspan(*offset, bytes);
}

uint64_t SlotRing::held_by(NodeId holder) {
  const MutexLock lock(&mutex_);
  return held_[holder];
}

void SlotRing::give_back(std::span<std::byte> slot) {
  if (!in_mirror(slot)) device_->discard(slot);
  const MutexLock lock(&mutex_);
  free_.give_back(offset_of(slot), slot.size());
  if (const auto taken = holders_.extract(offset_of(slot))) held_[taken.mapped()] -= slot.size();
}

uint64_t SlotRing::offset_of(std::span<const std::byte> bytes) const {
  return static_cast<uint64_t>(bytes.data() -
                               (in_mirror(bytes) ? mirror_ : memory_->span()).data());
}

Fragment SlotRing::fragment(uint64_t object_offset, std::span<const std::byte> bytes) const {
  return {object_offset, in_mirror(bytes) ? mirror_region_ : region_, offset_of(bytes),
          bytes.size()};
}
}  // namespace terrace
