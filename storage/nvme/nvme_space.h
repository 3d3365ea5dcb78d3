// Records which bytes of an NVMe device are free. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/limits.h"
#include "storage/allocator/extent_map.h"

namespace terrace {

class NvmeMap;

/// Space for an object that is being written. The destructor frees it unless keep() was called. A
/// transfer holds a reference, so a late write of a hanging device never overwrites another object.
class NvmeSpace {
 public:
  inline NvmeSpace(NvmeMap* map, std::vector<Extent> extents, uint64_t bytes);
  NvmeSpace(const NvmeSpace&) = delete;
  NvmeSpace& operator=(const NvmeSpace&) = delete;
  inline ~NvmeSpace();
  const std::vector<Extent>& extents() const { return extents_; }
  uint64_t bytes() const { return bytes_; }
  /// The index of the device that has the space.
  uint16_t device_index() const { return extents_[0].device; }
  /// From now on the index owns the extents, and the destructor does not free them.
  inline void keep();
  /// Whether the writer must also write zeros behind the object, to the end of the extents.
  inline bool wants_zeros() const;

 private:
  NvmeMap* map_;
  std::vector<Extent> extents_;
  const uint64_t bytes_;
  const uint64_t number_;
};

using NvmeSpaces = std::vector<std::shared_ptr<NvmeSpace>>;

/// An object's copy on an NVMe device. Its row is written.
struct NvmeCopy {
  std::shared_ptr<NvmeSpace> space;
  uint32_t header_crc = 0;
  bool durable = false;
};

class NvmeMap {
 public:
  static constexpr uint64_t kReservedBytes = kMiB;  // for the identity block

  /// `device_bytes` > kReservedBytes. The extents get `device_index`.
  explicit NvmeMap(uint64_t device_bytes, uint16_t device_index = 0)
      : map_(0, device_bytes),
        held_(0, device_bytes),
        device_index_(device_index),
        untouched_(map_.capacity_bytes() / kMiB) {
    const Extent reserved{0, kReservedBytes / ExtentMap::kBlockBytes};
    TERRACE_CHECK(map_.claim({&reserved, 1}, kReservedBytes).ok());
    hold({&reserved, 1}, true);
  }

  /// Null if there is not enough space.
  std::shared_ptr<NvmeSpace> allocate(uint64_t bytes) {
    StatusOr<std::vector<Extent>> extents = map_.allocate(bytes);
    if (!extents.ok()) return nullptr;
    for (Extent& extent : *extents) extent.device = device_index_;
    used_ += bytes_of(*extents);
    touch(*extents);
    hold(*extents, true);
    return std::make_shared<NvmeSpace>(this, std::move(*extents), bytes);
  }
  bool has_room(uint64_t bytes) { return map_.has_room(bytes); }
  /// Allocates contiguous space for several objects, one extent each. Together they may take at
  /// most 1 MiB. Empty if there is no such run.
  NvmeSpaces allocate_together(std::span<const uint64_t> sizes) {
    const StatusOr<std::vector<Extent>> run = map_.allocate(kMiB);
    if (!run.ok()) return {};
    map_.free(*run, kMiB);
    if (run->size() != 1) return {};
    NvmeSpaces out;
    uint32_t block = (*run)[0].block;
    for (const uint64_t bytes : sizes) {
      const uint64_t taken = ExtentMap::allocated_bytes(bytes);
      const Extent extent{block, static_cast<uint32_t>(taken / ExtentMap::kBlockBytes),
                          device_index_};
      block += extent.blocks;
      TERRACE_CHECK(claim({&extent, 1}, bytes).ok());  // inside the run
      hold({&extent, 1}, true);
      out.push_back(std::make_shared<NvmeSpace>(this, std::vector<Extent>{extent}, bytes));
    }
    return out;
  }
  /// The same wherever there is room. Empty unless all fit.
  NvmeSpaces allocate_each(std::span<const uint64_t> sizes) {
    NvmeSpaces out;
    for (const uint64_t bytes : sizes) {
      if (out.emplace_back(allocate(bytes)) == nullptr) return {};
    }
    return out;
  }
  /// As ExtentMap::claim.
  Status claim(std::span<const Extent> extents, uint64_t bytes) {
    TERRACE_RETURN_IF_ERROR(map_.claim(extents, bytes));
    used_ += bytes_of(extents);
    touch(extents);
    return ok_status();
  }
  void prefetch_claim(const Extent& extent) const { map_.prefetch_claim(extent); }
  void free(std::span<const Extent> extents, uint64_t bytes) {
    hold(extents, false);
    map_.free(extents, bytes);
    used_ -= bytes_of(extents);
    if (freed_) freed_();
  }
  /// For bytes that failed a checksum or that a row may still refer to: they are not reused before
  /// a restart.
  void withhold(std::span<const Extent> extents) {
    hold(extents, true);
    withheld_ += bytes_of(extents);
  }
  /// Marks space that eviction may not free (`held`), or removes the mark. allocate() marks its
  /// space; after claim() the caller decides.
  void hold(std::span<const Extent> extents, bool held) { held_.set_used(extents, held); }
  /// True if `bytes` would fit after eviction of everything that may be evicted. Costs as much as
  /// allocate().
  bool fits_after_eviction(uint64_t bytes) { return held_.has_room(bytes); }
  /// Space that eviction may not free.
  uint64_t held_bytes() const { return held_.open_bytes() - held_.free_bytes() - kReservedBytes; }
  /// `freed` is called whenever space was freed.
  void on_freed(std::function<void()> freed) { freed_ = std::move(freed); }

  // Trimming. The map reserves free space while the device discards it. That space still counts as
  // free, so nothing is evicted for it.

  /// Searches from MiB *next on for free MiBs that were used since their last trim, and reserves a
  /// run of them. The run has at most 64 MiB and a quarter of the free space, so that puts still
  /// find space. Moves *next past the searched range. If *out has no blocks, there was nothing to
  /// trim in this range. True: the end of the map was reached.
  bool take_untrimmed(uint64_t* next, Extent* out);
  /// Frees the run. `trimmed`: it need not be trimmed again before it is used.
  void end_trim(const Extent& extent, bool trimmed);
  /// The discard may never end, so its space counts as used until hung_trim_ended().
  void trim_hangs(const Extent& extent) { used_ += extent.bytes(); }
  void hung_trim_ended(const Extent& extent) {
    used_ -= extent.bytes();
    end_trim(extent, false);
  }

  // Overwriting. New objects take free space meanwhile, and do not cover all of its old bytes.

  /// Between these two calls, each new space wants zeros, and the map notes abandoned ones.
  void begin_overwriting() { abandoned_.emplace(); }
  void end_overwriting() { abandoned_.reset(); }
  /// Spaces have numbers in the order of their allocation.
  uint64_t next_space() const { return next_space_; }
  /// Whether each space with a lower number belongs to an object or is free again.
  bool settled_before(uint64_t space) const { return open_.empty() || *open_.begin() >= space; }
  /// The extents that were reserved, and freed without an object in them, since the last call.
  std::vector<Extent> take_abandoned() {
    return abandoned_ ? std::exchange(*abandoned_, {}) : std::vector<Extent>();
  }
  /// Reserves the first free run from block *next on, of at most `bytes_max` and a quarter of the
  /// free space, and moves *next behind it. It searches one region, so *out may have no blocks.
  /// True: the end of the map was reached.
  bool take_free(uint64_t* next, uint64_t bytes_max, Extent* out);
  void give_back(const Extent& extent);

  // Resizing (nvme_resize.cc), in whole regions of ExtentMap. Nothing is trimmed meanwhile.

  /// As ExtentMap::bar_from. The caller must then empty the space beyond the limit.
  void bar_from(uint64_t device_bytes);
  bool barred(std::span<const Extent> extents) const;
  uint64_t barred_used_bytes() const { return map_.barred_used_bytes(); }
  /// As ExtentMap::resize.
  void resize(uint64_t device_bytes);
  /// Size of the device's map, on both sides of the limit.
  uint64_t device_bytes() const { return map_.capacity_bytes(); }

  uint64_t capacity_bytes() const { return map_.open_bytes() - kReservedBytes; }  // below the limit
  /// including withheld space and space beyond the limit
  uint64_t used_bytes() const { return used_; }
  uint64_t free_bytes() const { return capacity_bytes() - (used_ - barred_used_bytes()); }
  uint64_t withheld_bytes() const { return withheld_; }
  static uint64_t bytes_of(std::span<const Extent> extents) {
    uint64_t bytes = 0;
    for (const Extent& extent : extents) bytes += extent.bytes();
    return bytes;
  }

 private:
  friend class NvmeSpace;
  void touch(std::span<const Extent> extents);
  void note_abandoned(std::span<const Extent> extents) {
    if (abandoned_) abandoned_->insert(abandoned_->end(), extents.begin(), extents.end());
  }

  ExtentMap map_;
  ExtentMap held_;  // the same map as if everything that may be evicted were free
  const uint16_t device_index_;
  std::vector<bool> untouched_;  // per MiB: trimmed and not used since
  uint64_t used_ = 0;
  uint64_t withheld_ = 0;
  std::function<void()> freed_;
  uint64_t next_space_ = 0;
  std::set<uint64_t> open_;                       // spaces that are neither kept nor freed
  std::optional<std::vector<Extent>> abandoned_;  // nullopt: nothing overwrites the device
};

NvmeSpace::NvmeSpace(NvmeMap* map, std::vector<Extent> extents, uint64_t bytes)
    : map_(map), extents_(std::move(extents)), bytes_(bytes), number_(map->next_space_++) {
  map_->open_.insert(map_->open_.end(), number_);
}

NvmeSpace::~NvmeSpace() {
  if (map_ == nullptr) return;
  map_->open_.erase(number_);
  map_->note_abandoned(extents_);
  map_->free(extents_, bytes_);
}

void NvmeSpace::keep() {
  if (map_ != nullptr) std::exchange(map_, nullptr)->open_.erase(number_);
}

bool NvmeSpace::wants_zeros() const {
  return map_ != nullptr && map_->abandoned_ && NvmeMap::bytes_of(extents_) > bytes_;
}
}  // namespace terrace
