// Records which 4 KiB blocks of a tier are free. Used for DRAM and NVMe.
//
// Size classes are 4 KiB << k, k = 0..8 (1 MiB), taken from regions of 64 MiB. An extent of class k
// is aligned to its size within its region. A small extent is put into the smallest hole that fits,
// so that whole MiBs stay free. If a class has no hole left, the extent is split into smaller ones,
// so no hole is ever too small to be used. The state consists only of a bitmap for each region that
// is in use and a summary of 64 bytes per region. So it is the same after claim() as after
// allocate(). Thread-confined.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/status.h"

namespace terrace {

/// A run of blocks of one device of one tier. 32 bits of 4 KiB blocks address 16 TiB per device. On
/// disk, count and device index share a word: 24 bits for the count are far more than an object
/// needs.
struct Extent {
  uint32_t block = 0;   // the first block
  uint32_t blocks = 0;  // the number of blocks
  uint16_t device = 0;  // device index in NVMe, below 255; 0 in DRAM
  uint64_t offset() const { return uint64_t{block} * 4096; }
  uint64_t bytes() const { return uint64_t{blocks} * 4096; }
  /// The second word of an extent in a row or header.
  uint32_t packed() const { return blocks | uint32_t{device} << 24; }
  static Extent unpack(uint32_t block, uint32_t packed) {
    return {block, packed & 0xFFFFFF, static_cast<uint16_t>(packed >> 24)};
  }
  bool operator==(const Extent&) const = default;
};

/// Lengthens the last extent instead if `next` begins where it ends. Both are on one device.
inline void append_extent(std::vector<Extent>* extents, const Extent& next) {
  if (!extents->empty() && uint64_t{extents->back().block} + extents->back().blocks == next.block) {
    extents->back().blocks += next.blocks;
  } else {
    extents->push_back(next);
  }
}

class ExtentMap {
 public:
  static constexpr uint32_t kBlockBytes = 4096;
  static constexpr uint32_t kClasses = 9;  // 4 KiB .. 1 MiB
  static constexpr uint64_t kRegionBytes = uint64_t{64} << 20;
  static constexpr uint64_t kBytesMax = uint64_t{16} << 40;

  /// Manages [first_byte, first_byte + bytes), which must end within kBytesMax. The size is rounded
  /// down to whole regions; a tier smaller than one region is one short region.
  ExtentMap(uint64_t first_byte, uint64_t bytes);
  ExtentMap(ExtentMap&& other) noexcept;
  ExtentMap& operator=(ExtentMap&& other) noexcept;
  ~ExtentMap();

  /// Allocates space for `bytes` (> 0): whole extents of 1 MiB, then a few smaller ones for the
  /// rest. At most 1/64 of the rest, or less than 4 KiB, is wasted. Adjacent extents are merged
  /// into one run. If extents had to be split, the largest come first. kResourceExhausted, with
  /// nothing allocated, if `bytes` do not fit, or only in more than extents_max(bytes) extents.
  StatusOr<std::vector<Extent>> allocate(uint64_t bytes);
  /// For recovery: marks the extents of an existing object as used. kDataLoss, with nothing marked,
  /// if a block is already used or outside the map, or if the extents are not as large as
  /// allocate(bytes) would have made them, in this build or in release cac9cbe.
  Status claim(std::span<const Extent> extents, uint64_t bytes);
  /// Loads what claim() will read for this extent into the CPU's cache. Accepts any extent.
  void prefetch_claim(const Extent& extent) const;
  /// Frees the extents of one allocate() or claim() of `bytes`.
  void free(std::span<const Extent> extents, uint64_t bytes);

  /// Whether allocate(bytes) would succeed now.
  bool has_room(uint64_t bytes);
  /// Marks extents as used or free without checking which object owns them. All blocks of an extent
  /// must have the same state. An extent that already has the new state keeps it.
  void set_used(std::span<const Extent> extents, bool used) {
    for (const Extent& extent : extents) (void)mark(extent, used);
  }

  /// Returns the first run of free, whole MiBs in one region, at or after MiB `from` of the map; at
  /// most `most` (> 0) MiBs. The run stays free. The extent has no blocks if there is no such run.
  Extent free_mibs(uint64_t from, uint32_t most) const;

  /// The first run of free blocks at or after block `from` in its region, of at most `most` (> 0)
  /// blocks. If there is none, the extent has no blocks and begins where the region ends.
  Extent free_run(uint64_t from, uint32_t most) const;

  // Resizing, in whole regions.

  /// Sets a limit: nothing more is allocated from byte `bytes` of the map on, a multiple of
  /// kRegionBytes. Extents beyond it stay until they are freed. capacity_bytes() removes the limit.
  void bar_from(uint64_t bytes);
  /// True if a part of the extent is beyond the limit.
  bool barred(const Extent& extent) const;
  /// Bytes below the limit, used or free.
  uint64_t open_bytes() const;
  /// Used bytes beyond the limit.
  uint64_t barred_used_bytes() const { return barred_used_ * kBlockBytes; }
  /// Changes the size of the map to `bytes`, a multiple of kRegionBytes. Space that is cut off must
  /// be beyond the limit and free. Removes the limit.
  void resize(uint64_t bytes);

  uint64_t capacity_bytes() const;  // on both sides of the limit
  uint64_t free_bytes() const;      // below the limit
  /// The space that an object of `bytes` takes. `bytes` includes the object's header.
  static uint64_t allocated_bytes(uint64_t bytes);
  /// The largest number of extents that allocate(bytes) returns. The ten largest of them hold at
  /// least 1 MiB, or the whole object.
  static size_t extents_max(uint64_t bytes);

 private:
  struct Region;
  static bool right_size(uint64_t blocks, uint64_t bytes);
  /// 0: the slot has no hole; c + 1: its largest hole has class c
  static constexpr size_t kLevels = kClasses + 1;
  bool take_run(uint32_t mibs, std::vector<Extent>* out);
  bool take(uint32_t block_class, std::vector<Extent>* out);
  bool take_or_split(uint32_t block_class, size_t extents_max, std::vector<Extent>* out);
  size_t first_region(size_t level, size_t from) const;
  bool mark(const Extent& extent, bool used);
  void mark_in(size_t region, uint32_t first, uint32_t end, bool used);
  void refresh(size_t region, uint32_t first_slot, uint32_t last_slot);
  void list(size_t region);
  uint64_t used_blocks(const Region& region) const;
  void append_regions(uint64_t blocks);
  void lengthen_short_region();

  uint64_t first_block_ = 0;
  uint64_t blocks_ = 0;
  uint64_t free_blocks_ = 0;  // below the limit
  size_t bar_ = ~size_t{0};   // the limit: the first region in which nothing is allocated
  uint64_t barred_used_ = 0;  // used blocks beyond the limit
  size_t run_cursor_ = 0;     // region at which the search for a run of whole MiBs continues
  std::vector<Region> regions_;
  std::unique_ptr<uint64_t[]> spare_bitmap_;  // of the region that became empty last; may be null
  /// bit per region: it has a slot of this level
  std::array<std::vector<uint64_t>, kLevels> regions_at_;
};
}  // namespace terrace
