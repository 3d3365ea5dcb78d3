// All objects of a node, in about a hundred bytes each. Thread-confined.
//
// Entries are in fixed chunks of memory. An entry has a 32-bit id that stays valid until release().
// The hash table grows by one bucket per insert (linear hashing, Litwin 1980), so it needs neither
// a rehash pause nor a second table.
#pragma once
#include <cstdint>
#include <span>
#include <unordered_map>
#include <vector>

#include "base/chunk_key.h"
#include "base/chunked_array.h"
#include "base/limits.h"
#include "storage/allocator/extent_map.h"
#include "storage/index/block_name.h"

namespace terrace {

inline constexpr uint32_t kNoEntry = ~uint32_t{0};

/// One object. The flags say where its copies are and which operations run on it.
struct IndexEntry {
  enum Flag : uint8_t {
    used = 1,            // the slot holds an object
    unlinked = 2,        // erased, evicted or quarantined, not yet released
    on_nvme = 4,         // the extents hold a copy, and a row refers to it
    durable = 8,         // the row and the data survive a power cut
    persisting = 16,     // a write to NVMe is in progress
    moving_up = 32,      // a promotion waits or is in progress
    row_pending = 64,    // its row is being deleted
    write_failed = 128,  // the last write to NVMe failed; eviction need not wait for another
  };
  ChunkKey key;
  uint64_t generation = 0;
  NamespaceId ns{};
  uint32_t logical_bytes = 0;  // at most kObjectBytesMax
  uint32_t stored_blocks = 0;  // of 4 KiB, header included
  uint32_t header_crc = 0;     // of the NVMe copy's header
  Extent first_extent;         // of the NVMe copy; the other extents are in the index's side table
  uint32_t chain = kNoEntry;   // next entry in the bucket or in the free list
  uint32_t resident = kNoEntry;  // slot in the table of DRAM copies
  uint32_t pins = 0;
  uint32_t worth = 0;  // as the client gave it, packed: object_hints.h
  uint16_t sections = 0;
  uint16_t header_blocks = 0;
  uint8_t flags = 0;
  uint8_t nvme_hits = 0;  // complete reads from NVMe or HBM since the object was last in DRAM
  /// The copy in GPU memory: the whole object or only its first sections.
  enum class HbmCopy : uint8_t { none, part, whole };
  HbmCopy hbm = HbmCopy::none;
  bool queued : 1 = false;     // waits for its write to NVMe
  bool cold_part : 1 = false;  // it was linked to its hot part
  bool has_retention = false;  // its record is in storage/placement/retention_table.h
  bool retained = false;       // a client pinned it, so this node never evicts it
  bool copy = false;           // PutSpec::copy
  /// Why eviction may not remove the object from this node, as counted in NamespaceUsage.
  enum class Stay : uint8_t { none, pinned, in_use };
  Stay stay = Stay::none;

  bool has(Flag flag) const { return (flags & flag) != 0; }
  void set(Flag flag) { flags = static_cast<uint8_t>(flags | flag); }
  void clear(Flag flag) { flags = static_cast<uint8_t>(flags & ~flag); }
  /// The tiers of this node that hold a copy.
  TierMask tiers() const {
    return static_cast<TierMask>((hbm != HbmCopy::none ? mask_of(Tier::hbm) : 0) |
                                 (resident != kNoEntry ? mask_of(Tier::dram) : 0) |
                                 (has(on_nvme) ? mask_of(Tier::nvme) : 0));
  }
  uint64_t stored_bytes() const { return uint64_t{stored_blocks} * kSectorBytes; }
};
static_assert(sizeof(IndexEntry) <= 96, "the memory budget of a cold object");

class Index {
 public:
  /// Prepares a new index for about so many entries, so that inserting them splits no bucket.
  void reserve(uint32_t count);
  /// kNoEntry if there is none.
  uint32_t find(NamespaceId ns, const ChunkKey& key) const;
  /// An object with this block_name(); kNoEntry if there is none.
  uint32_t find_by_name(uint64_t name) const;
  /// find_by_name() for each name. It is faster, because the cache misses of all names overlap.
  std::vector<uint32_t> find_all(std::span<const uint64_t> names) const;
  /// The same for find().
  std::vector<uint32_t> find_all(NamespaceId ns, std::span<const ChunkKey> keys) const;
  /// Loads what find() will read for these keys into the CPU's cache.
  void prefetch(NamespaceId ns, std::span<const ChunkKey> keys) const;
  /// Adds a new entry with this name. The name must not be in the index.
  uint32_t insert(NamespaceId ns, const ChunkKey& key);
  /// Removes the entry from the hash table. The entry stays valid until release().
  void unlink(uint32_t id);
  /// Frees the entry. insert() may return its id again.
  void release(uint32_t id);

  IndexEntry& operator[](uint32_t id) { return entries_[id]; }
  const IndexEntry& operator[](uint32_t id) const { return entries_[id]; }
  /// The entry if `id` is still the object of this generation and is not unlinked; otherwise null.
  IndexEntry* same(uint32_t id, uint64_t generation);
  /// All ids that were ever used are below this.
  uint32_t ids_end() const { return ids_end_; }
  /// Number of objects that are not unlinked.
  uint64_t count() const { return count_; }

  void set_extents(uint32_t id, std::span<const Extent> extents);
  /// Extents of the NVMe copy, in object order.
  std::span<const Extent> extents(uint32_t id) const;
  void clear_extents(uint32_t id);

  uint64_t memory_bytes() const;

 private:
  void find_together(std::span<const uint64_t> names, std::span<uint32_t> ids) const;
  static uint64_t hash_of(NamespaceId ns, const ChunkKey& key);
  static uint64_t hash_of(uint64_t name);
  uint32_t bucket_of(uint64_t hash) const;
  void prefetch_splits(uint32_t bucket) const;
  void split_one();

  ChunkedArray<IndexEntry> entries_;
  ChunkedArray<uint32_t> buckets_;  // id + 1 of the bucket's first entry; 0: empty
  uint32_t buckets_used_ = 0;
  uint32_t mask_ = 0;  // number of buckets at the start of the current round of splits, minus 1
  uint32_t ids_end_ = 0;
  uint32_t free_ = kNoEntry;
  uint64_t count_ = 0;
  std::unordered_map<uint32_t, std::vector<Extent>> more_;  // of objects with several extents
};
}  // namespace terrace
