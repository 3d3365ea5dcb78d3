// Pinned memory for bytes between the nodes and the device. Slots come back in any order, so that a
// slow node holds only its own. The first part of a ring may have a mirror in the device's memory:
// a slot there can use either place. Thread-safe.
#pragma once
#include <cstdint>
#include <memory>
#include <span>
#include <unordered_map>

#include "client/pool/free_ranges.h"
#include "client/pool/pinned_memory.h"
#include "client/submit/submitter.h"
#include "kernels/mutex.h"

namespace terrace {

class SlotRing {
 public:
  /// Registers the memory with the device, and with the client until that closes. Errors: those of
  /// PinnedMemory::allocate() and Client::register_memory(). `shared`: nodes of this host may map
  /// it to read.
  static StatusOr<std::unique_ptr<SlotRing>> create(Submitter* submitter, EngineDevice* device,
                                                    uint64_t bytes, bool shared);
  /// `addresses` are the device's, and registered as `region`. Call it before any other thread uses
  /// the ring.
  void set_mirror(std::span<std::byte> addresses, RegionId region);
  /// The slot's place in the mirror, or the slot itself if it has none.
  std::span<std::byte> mirrored(std::span<std::byte> slot) const;
  /// The inverse of mirrored().
  std::span<std::byte> on_host(std::span<std::byte> slot) const {
    return memory_->span().subspan(offset_of(slot), slot.size());
  }
  bool has_mirror() const { return !mirror_.empty(); }
  bool in_mirror(std::span<const std::byte> bytes) const;
  uint64_t bytes() const { return memory_->span().size(); }
  /// Whether take() would succeed now, and whether it would in an empty ring.
  bool has_room(uint64_t bytes);
  bool could_hold(uint64_t bytes) const;
  /// A contiguous slot. Empty: there is no room now.
  std::span<std::byte> take(uint64_t bytes, NodeId holder = kAnyNode);
  /// The bytes of the slots that were taken for this node.
  uint64_t held_by(NodeId holder);
  /// `slot` is from take() or mirrored(). Neither the device nor a transport may use it any more.
  void give_back(std::span<std::byte> slot);
  /// `bytes` of the ring or its mirror, as the bytes of an object from `object_offset` on.
  Fragment fragment(uint64_t object_offset, std::span<const std::byte> bytes) const;

 private:
  SlotRing(EngineDevice* device, std::unique_ptr<PinnedMemory> memory, RegionId region);
  uint64_t offset_of(std::span<const std::byte> bytes) const;

  EngineDevice* const device_;
  const std::unique_ptr<PinnedMemory> memory_;
  const RegionId region_;
  std::span<std::byte> mirror_;
  RegionId mirror_region_{};
  Mutex mutex_;
  FreeRanges free_ TERRACE_GUARDED_BY(mutex_);
  std::unordered_map<uint64_t, NodeId> holders_ TERRACE_GUARDED_BY(mutex_);  // by offset
  std::unordered_map<NodeId, uint64_t> held_ TERRACE_GUARDED_BY(mutex_);
};
}  // namespace terrace
