// The engine's registered memory, and the operations that use it.
#pragma once
#include <cstddef>
#include <cstdint>
#include <map>
#include <mutex>
#include <span>
#include <vector>

#include "base/region.h"
#include "base/status.h"
#include "proto/fragment_map.h"

namespace terrace {

class ChecksumDevice;  // client/memory/checksum_job.h

/// Thread-safe.
class MemoryTable {
 public:
  /// `device` is not null for the memory of a device. An operation that uses such a region uses no
  /// other.
  void add(RegionId region, std::span<std::byte> memory, ChecksumDevice* device = nullptr);
  /// Refuses new uses from now on. kNotFound; kFailedPrecondition: an operation uses the region.
  Status begin_remove(RegionId region);
  /// Undoes begin_remove(), because the transport did not unregister the region.
  void keep(RegionId region);
  void remove(RegionId region);
  size_t size() const;
  std::vector<RegionId> ids() const;

 private:
  friend class RegionUses;
  struct Entry {
    std::span<std::byte> memory;
    ChecksumDevice* device = nullptr;
    uint32_t uses = 0;
    bool removing = false;
  };
  StatusOr<Entry> begin_use(RegionId region);
  void end_use(RegionId region);

  mutable std::mutex mutex_;
  std::map<RegionId, Entry> regions_;  // guarded by mutex_
};

/// The regions that one operation uses. They cannot be unregistered while it holds them. Move-only.
class RegionUses {
 public:
  explicit RegionUses(MemoryTable* table) : table_(table) {}
  RegionUses(RegionUses&& other) noexcept;
  RegionUses& operator=(RegionUses&&) = delete;
  ~RegionUses() { release(); }

  /// Holds the region of `span`. kInvalidArgument: an unknown region, or bytes outside it; the
  /// message names the limit.
  Status add(const RemoteSpan& span);
  void release();
  /// The memory of `span`; empty if add() was not called for the region, or if the span is not
  /// inside it.
  std::span<std::byte> at(const RemoteSpan& span) const;
  /// As in MemoryTable::add().
  ChecksumDevice* device() const { return device_; }

 private:
  struct Use {
    RegionId region;
    std::span<std::byte> memory;
  };
  const Use* find(RegionId region) const;
  MemoryTable* table_;
  std::vector<Use> uses_;  // by region
  ChecksumDevice* device_ = nullptr;
};
}  // namespace terrace
