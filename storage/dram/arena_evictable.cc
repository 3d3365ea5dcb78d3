// What eviction can free. Each slab has a second map, in which only the space that eviction may not
// free counts as used. One allocation in that map tells whether an object fits after eviction,
// however many objects there are.
#include <algorithm>

#include "base/limits.h"
#include "storage/dram/arena.h"
#include "storage/dram/arena_slab.h"

namespace terrace {

bool Arena::fits_after_eviction(DomainId domain, uint64_t bytes) {
  holds_.mark_all();
  const std::vector<uint32_t>& own = holding(domain).slabs;
  const auto fits = [this](uint32_t slab, uint64_t part) {
    return slabs_[slab]->held.has_room(part);
  };
  if (std::any_of(own.begin(), own.end(), [&](uint32_t slab) { return fits(slab, bytes); })) {
    return true;
  }
  // Otherwise the object is spread over several slabs in whole MiBs, as in allocate().
  uint64_t left = bytes;
  for (const uint32_t slab : unowned_) left -= std::min(left, slab_free_bytes(slab));
  for (size_t i = 0; i < own.size() && left > 0; ++i) {
    uint64_t part = std::min(left, slabs_[own[i]]->held.free_bytes() / kMiB * kMiB);
    while (part > 0 && !fits(own[i], part)) part = part / 2 / kMiB * kMiB;
    left -= part;
  }
  return left == 0;
}

Arena::Held Arena::held_in(DomainId domain) {
  holds_.mark_all();
  Held out;
  for (const uint32_t index : holding(domain).slabs) {
    const ArenaSlab& slab = *slabs_[index];
    out.pinned += slab.pinned;
    out.in_use += slab.held.capacity_bytes() - slab.held.free_bytes() - slab.pinned;
  }
  return out;
}
}  // namespace terrace
