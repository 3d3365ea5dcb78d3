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

/// Thread-safe.
class MemoryTable {
 public:
  void add(RegionId region, std::span<std::byte> memory);
  /// Refuses new uses from now on. kNotFound; kFailedPrecondition: an operation uses the region.
  Status begin_remove(RegionId region);
  /// Undoes begin_remove(), because the transport did not unregister the region.
  void keep(RegionId region);
  void remove(RegionId region);
  size_t size() const;

 private:
  friend class RegionUses;
  struct Entry {
    std::span<std::byte> memory;
    uint32_t uses = 0;
    bool removing = false;
  };
  StatusOr<std::span<std::byte>> begin_use(RegionId region);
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

 private:
  struct Use {
    RegionId region;
    std::span<std::byte> memory;
  };
  const Use* find(RegionId region) const;
  MemoryTable* table_;
  std::vector<Use> uses_;  // by region
};
}  // namespace terrace
