// How large the parts of a load are. Pure functions.
#pragma once
#include <algorithm>

#include "base/limits.h"
#include "client/pool/load_part.h"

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

/// The most chunks of a part. In a coded namespace parts are small, because the last ones are
/// decoded while the link is idle.
inline size_t chunks_in_part(const LoadBatch& batch, LoadStep step, uint64_t range_bytes) {
  if (step == LoadStep::read_heads) return kKeysPerRequestMax / 2;
  if (!is_source(step)) return kKeysPerRequestMax;
  uint64_t bytes = kPartBytesMax;
  if (step == LoadStep::nvme_view) bytes /= 2;  // they take DRAM of the node
  if (step == LoadStep::dram_view) bytes *= 2;  // a request costs the node as much as several views
  if (batch.codec == nullptr)
    return std::clamp<uint64_t>(bytes / range_bytes, 1, kKeysPerRequestMax);
  const uint64_t share = batch.keys.size() * batch.shape->bytes() / (8 * kCodedRequestsMax);
  return std::clamp<uint64_t>(std::clamp(share, kMiB, 16 * kMiB) / range_bytes, 1,
                              kKeysPerRequestMax / 2);
}
}  // namespace terrace
