// The memory of the DRAM tier: memfd slabs in one range of addresses, each of one sharing domain.
//
// A slab is unowned or belongs to one domain, and holds objects of that domain only. It gets
// another owner only when it is empty, and with new memory: a client that mapped the old memfd sees
// nothing of the new objects. With a keeper (storage/dram/slab_fd_store.h) the memory outlives the
// arena, and ArenaRecovery (storage/dram/arena_recovery.h) takes it over at the next start.
//
// One thread calls every function. The arena runs a thread of its own (storage/dram/slab_worker.h)
// that populates slabs. All can be used at once: a write that overtakes the thread faults pages in.
#pragma once
#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <unordered_map>
#include <vector>

#include "base/status.h"
#include "storage/allocator/extent_map.h"
#include "storage/dram/arena_space.h"
#include "storage/dram/slab_address.h"
#include "storage/dram/slab_retention.h"
#include "storage/dram/slab_worker.h"
#include "storage/format/slab_format.h"
#include "storage/types/store_config.h"
#include "storage/types/tenant_domain.h"

namespace terrace {

struct ArenaSlab;

class Arena {
 public:
  /// `retained`: the arena takes the files that fit. If it recovered slabs, ArenaRecovery::finish()
  /// must follow before anything else. Null: the memory ends with the arena. kResourceExhausted:
  /// the machine does not have the memory.
  static StatusOr<std::unique_ptr<Arena>> create(const StoreConfig& config,
                                                 RetainedSlabs* retained = nullptr);
  /// No ArenaSpace may be left, unless the arena was abandoned.
  ~Arena();

  /// Allocates in slabs of the domain, else in unowned ones, which then belong to the domain. Null
  /// if the object does not fit.
  std::shared_ptr<ArenaSpace> allocate(DomainId domain, uint64_t bytes);
  std::byte* at(uint32_t block) { return base_ + uint64_t{block} * ExtentMap::kBlockBytes; }
  /// nullopt: the address is in no slab that has an owner.
  std::optional<SlabAddress> slab_address_of(const std::byte* address) const;

  uint64_t capacity_bytes() const { return capacity_; }
  /// How far the arena can grow within its addresses.
  uint64_t capacity_max() const { return slots_max_ * slab_bytes_; }
  uint64_t free_bytes() const { return capacity_ - used_; }
  uint64_t withheld_bytes() const { return withheld_; }
  uint64_t locked_bytes() const { return worker_.locked_bytes(); }
  uint64_t huge_page_refusals() const { return worker_.huge_page_refusals(); }
  /// Slabs that have memory.
  uint32_t slab_count() const { return slab_count_; }
  uint64_t slab_bytes() const { return slab_bytes_; }
  uint32_t slabs_populated() const { return worker_.populated(); }
  /// Whether all slabs of the start are populated.
  bool populated() const { return slabs_populated() == order_.size(); }
  /// The n-th populated slab, n < slabs_populated().
  uint32_t populated_slab(uint32_t n) const { return order_[n]; }
  /// The data of a slab.
  std::span<std::byte> memory_of(uint32_t slab);
  /// Header block and directory of a slab, for tests.
  std::span<const std::byte> meta(uint32_t slab) const;
  /// The kernel may still write to the arena's memory, so the arena never unmaps it.
  void abandon() { abandoned_ = true; }
  /// The store closes: spaces that are freed from now on stay in the directories, so that the next
  /// run recovers them.
  void leave_contents() { leaving_ = true; }

  // Which domain owns which slabs.

  struct Holding {
    std::vector<uint32_t> slabs;
    uint64_t capacity = 0;
    uint64_t free = 0;
    std::set<std::pair<uint64_t, uint32_t>, std::greater<>> by_room;  // free bytes, and the slab
  };
  /// Without retired slabs.
  const Holding& holding(DomainId domain) const;
  /// Of all domains that own a slab.
  const std::unordered_map<uint32_t, Holding>& holdings() const { return holdings_; }
  /// Bytes, all free, of the slabs without an owner.
  uint64_t unowned_bytes() const { return capacity_ - taken_; }
  uint64_t slab_free_bytes(uint32_t slab) const;

  // What eviction can free (arena_evictable.cc).

  /// Whether `bytes` fit into the domain's slabs and the unowned ones after eviction has freed all
  /// that it may. Costs about as much as allocate().
  bool fits_after_eviction(DomainId domain, uint64_t bytes);
  struct Held {
    uint64_t pinned = 0;  // bytes
    uint64_t in_use = 0;  // by readers, leases and running writes; or withheld
  };
  /// The space in the domain's slabs that eviction may not free.
  Held held_in(DomainId domain);

  // How a slab changes its owner (arena_slab_ownership.cc).

  /// Nothing more is allocated in this slab, which has an owner.
  void retire(uint32_t slab);
  bool retired(uint32_t slab) const;
  /// Ends retire(): the domain uses the slab again.
  void restore(uint32_t slab);
  /// The spaces in the slab, running writes too. Changes when one of them is freed.
  std::span<ArenaSpace* const> spaces_in(uint32_t slab) const;
  /// No space is in the slab, and none of it is withheld.
  bool empty(uint32_t slab) const;
  /// Part of the slab is never used again, so the slab cannot be replaced.
  bool has_withheld(uint32_t slab) const;
  /// A retired, empty slab gets new memory of zeros at the same address, in the background, and
  /// then belongs to `next`. Its memory must not be used until replaced() returns the slab. While
  /// the machine has no memory, the worker tries again every second. kNoDomain: the machine gets
  /// the memory back, and the arena has one slab less.
  void replace(uint32_t slab, DomainId next);
  /// Retires an unowned slab, which can only be replaced with kNoDomain. nullopt: there is none.
  std::optional<uint32_t> retire_unowned();
  /// Adds an unowned slab in the background, if the machine has the memory. False: no addresses are
  /// left. Needs populated().
  bool add();
  struct Replaced {
    uint32_t slab = 0;
    bool present = false;  // false: removed, or the machine had no memory for it
  };
  /// Slabs whose replacement ended since the last call.
  std::vector<Replaced> replaced();
  /// Replacements that run.
  size_t replacing() const { return next_owner_.size(); }
  /// Attempts that failed because the machine had no memory.
  uint64_t replace_failures() const { return worker_.failures(); }
  /// Slabs that the keeper did not take: a restart finds them empty.
  uint64_t keep_failures() const { return retention_.offer_failures(); }

  // Zeros over all memory that holds no object (arena_overwriting.cc).

  void begin_overwriting() { overwriting_ = Position(); }
  enum class Overwriting : uint8_t { goes_on, waits, over };
  /// Does a bounded step. waits: for an object that is being written.
  Overwriting overwrite_some();

  /// As ChunkStore::export_slab.
  StatusOr<SlabDescriptor> export_slab(uint32_t slab);
  /// A client got a descriptor of the slab's present memory.
  bool exported(uint32_t slab) const;

 private:
  friend class ArenaSpace;
  friend class ArenaRecovery;
  Arena(const StoreConfig& config, const RetainedSlabs& retained);
  // Allocation.
  void add_part(ArenaSpace* space, uint32_t slab, uint64_t bytes, std::vector<Extent> extents);
  void room_changed(uint32_t slab, uint64_t free_before);
  std::vector<uint32_t> emptiest(DomainId domain, uint64_t bytes) const;
  bool take_part(ArenaSpace* space, uint32_t slab, uint64_t bytes);
  bool spread(ArenaSpace* space, const std::vector<uint32_t>& over);
  std::shared_ptr<ArenaSpace> spread_with_unowned(DomainId domain, uint64_t bytes);
  void free(ArenaSpace* space);
  SlabDirectoryEntry& directory(uint32_t block);
  uint32_t slab_of(uint32_t block) const {
    return static_cast<uint32_t>(uint64_t{block} * ExtentMap::kBlockBytes / slab_bytes_);
  }
  // Overwriting.
  void zero_free_run();
  Overwriting zero_ends();
  // Memory.
  bool reserve(uint64_t bytes);
  void append_slab(uint64_t bytes);
  Status map_new(uint32_t slab);
  void start_worker();
  // Ownership.
  void claim(uint32_t slab, DomainId domain);
  void disown(uint32_t slab);
  void return_untouched(uint32_t slab);
  void submit(uint32_t slab, SlabJob::Work work, DomainId next);
  bool settle_replaced(uint32_t slab);

  const uint32_t populate_threads_;  // 0: pages come at their first use
  const bool lock_;
  const HugePages huge_pages_;
  const std::vector<uint32_t> numa_nodes_;  // that get slabs in turn; empty: any
  std::byte* base_ = nullptr;
  std::byte* reserved_ = nullptr;
  uint64_t reserved_bytes_ = 0;
  uint64_t capacity_ = 0;
  uint64_t slots_max_ = 0;  // of slabs_
  uint32_t slab_count_ = 0;
  uint64_t slab_bytes_ = 0;
  uint64_t used_ = 0;  // withheld space included
  uint64_t withheld_ = 0;
  uint64_t taken_ = 0;  // bytes of slabs that are not unowned
  uint64_t epoch_ = 0;  // the last one assigned
  bool abandoned_ = false;
  bool leaving_ = false;
  struct Position {
    bool swept = false;  // the free space has zeros, and the ends of the spaces are next
    uint32_t slab = 0;
    std::optional<uint64_t> next{};  // a block of the slab, or the number of its spaces to visit
  };
  std::optional<Position> overwriting_;
  uint16_t sweeps_ = 0;  // of the free space, that have ended
  SlabRetention retention_;
  HoldQueue holds_;
  std::vector<std::unique_ptr<ArenaSlab>> slabs_;  // includes slabs without memory
  std::vector<uint32_t> order_;   // in which slabs are populated: recovered ones first
  std::deque<uint32_t> unowned_;  // empty since their memory is new
  std::unordered_map<uint32_t, Holding> holdings_;
  std::unordered_map<uint32_t, DomainId> next_owner_;  // of slabs being replaced
  SlabWorker worker_;
};
}  // namespace terrace
