// The space of one object in the DRAM arena.
#pragma once
#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/clock.h"
#include "base/system/prefetch.h"
#include "storage/allocator/extent_map.h"
#include "storage/dram/hold_queue.h"
#include "storage/types/tenant_domain.h"

namespace terrace {

class Arena;

/// Frees its space on destruction. Each user of the bytes holds a shared_ptr to it: the index, and
/// every transfer that the kernel may still run. Belongs to the arena's thread.
class ArenaSpace {
 public:
  ~ArenaSpace();
  ArenaSpace(const ArenaSpace&) = delete;
  ArenaSpace& operator=(const ArenaSpace&) = delete;
  DomainId domain() const { return domain_; }
  uint64_t bytes() const { return bytes_; }
  /// Bytes it takes from the arena.
  uint64_t allocated_bytes() const { return allocated_; }
  /// Arena blocks, in object order.
  std::span<const Extent> extents() const { return extents_; }
  /// Appends the memory of [offset, offset + bytes) of the object, in order.
  void memory(uint64_t offset, uint64_t bytes, std::vector<iovec>* out) const;
  /// The object's first bytes, as far as they are in one extent.
  std::span<const std::byte> first_run() const;

  // What a restart finds (the slab's directory).

  /// The object is complete: the directory lists it.
  void commit(uint64_t generation);
  /// A device may write to this space from now on until commit().
  void mark_filling();
  /// The object was removed: a restart must not find it. Running reads of its bytes go on.
  void uncommit();
  /// False: recovered from an earlier run, and no byte was checked since.
  bool verified() const { return verified_; }
  void set_verified() { verified_ = true; }
  /// Its memory failed a checksum and is never used again.
  void withhold() { withheld_ = true; }

  // What eviction knows of it.

  /// Why eviction may not free the space; none: it may.
  enum class Hold : uint8_t { none, in_use, pinned };
  /// A new space is in use.
  void set_hold(Hold hold);
  /// A hint that set_hold() follows.
  void will_set_hold() const {
    prefetch_line(&arena_);
    prefetch_line(&waits_at_);
  }
  /// The index entry whose DRAM copy this is; kNoEntry (storage/index/index.h) if there is none.
  uint32_t entry() const { return entry_; }
  void set_entry(uint32_t entry) { entry_ = entry; }
  /// When the space became that copy.
  Nanos since() const { return since_; }
  void set_since(Nanos since) { since_ = since; }

 private:
  friend class Arena;
  friend class ArenaRecovery;
  friend class HoldQueue;
  void mark_hold();
  /// Writes zeros from this byte of the object to the end of its extents.
  void zero_from(uint64_t offset);
  struct Part {  // the allocation in one slab; an object has at most one per slab
    uint32_t slab = 0;
    uint64_t bytes = 0;
    size_t position = 0;  // among the spaces of the slab
    std::vector<Extent> extents;
  };
  ArenaSpace(Arena* arena, DomainId domain, uint64_t bytes)
      : arena_(arena), domain_(domain), bytes_(bytes) {}
  Arena* const arena_;
  const DomainId domain_;
  const uint64_t bytes_;
  uint64_t allocated_ = 0;
  uint32_t entry_ = ~uint32_t{0};
  Nanos since_{0};
  bool withheld_ = false;
  bool verified_ = true;
  /// Until commit(): Arena::sweeps_ at its allocation. It may still have the bytes of other
  /// objects.
  std::optional<uint16_t> filling_since_;
  Hold hold_ = Hold::in_use;
  Hold marked_ = Hold::in_use;          // as the slabs' maps have it
  uint32_t waits_at_ = HoldQueue::kNo;  // its place in the arena's queue
  std::vector<Part> parts_;
  std::vector<Extent> extents_;
};
}  // namespace terrace
