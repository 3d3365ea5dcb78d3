// The event of an object that enters or leaves a tier of a node. Values only.
#pragma once
#include <cstdint>

#include "base/chunk_key.h"

namespace terrace {

enum class EventKind : uint8_t {
  stored,   // the node had no copy before
  moved,    // a tier got or lost a copy, and the node still has one
  removed,  // the node has no copy any more
};
inline const char* name_of(EventKind kind) {
  if (kind == EventKind::stored) return "stored";
  return kind == EventKind::moved ? "moved" : "removed";
}

/// The tiers are those of the node itself. The shared tier belongs to no node and has no events.
struct TierChange {
  ChunkKey key;
  NamespaceId ns{};  // the node's number
  TierMask before = 0;
  TierMask after = 0;
  uint16_t unused = 0;

  EventKind kind() const {
    if (before == 0) return EventKind::stored;
    return after == 0 ? EventKind::removed : EventKind::moved;
  }
};
static_assert(sizeof(TierChange) == 40, "sent on the wire as is");
}  // namespace terrace
