// How large the parts of a load are. Pure functions.
#pragma once
#include <algorithm>

#include "base/limits.h"
#include "client/pool/load_progress.h"

namespace terrace {

inline constexpr uint64_t kPartBytesMax = 64 * kMiB;
/// In flight, of a load from a coded namespace. Fetches in flight take turns and end together, so
/// with more of them the device would not decode while the link works.
inline constexpr size_t kCodedRequestsMax = 3;

/// One half of the ring fills while the device reads the other.
inline uint64_t part_bytes(uint64_t ring_bytes) {
  return std::min(ring_bytes / 2, kPartBytesMax);
}

/// Of one load. If its fetches filled the ring, they would take turns and end together, and the
/// link would be idle while the device reads.
inline uint64_t fetched_bytes_max(uint64_t ring_bytes) {
  return ring_bytes * 3 / 8;
}

inline size_t objects_in(uint64_t bytes, uint64_t bytes_each) {
  return std::clamp<uint64_t>(bytes / bytes_each, 1, kKeysPerRequestMax);
}

/// In a coded namespace parts are small, because the last ones are decoded while the link is idle.
inline size_t objects_to_fetch(const LoadProgress::Next& next, uint64_t ring_bytes) {
  const size_t objects = std::min(next.objects, objects_in(part_bytes(ring_bytes), next.bytes));
  if (next.batch->coded == nullptr) return objects;
  const uint64_t share =
      next.batch->keys.size() * next.batch->shape->bytes() / (8 * kCodedRequestsMax);
  return std::min({objects, objects_in(std::clamp(share, kMiB, 16 * kMiB), next.bytes),
                   size_t{kKeysPerRequestMax / 2}});
}
}  // namespace terrace
