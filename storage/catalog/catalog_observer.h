// The events of an object's life, for tiers and background work (storage/catalog/object_catalog.h).
#pragma once
#include <cstdint>
#include <optional>

#include "base/chunk_key.h"
#include "base/prompt_position.h"
#include "storage/format/retention_record.h"

namespace terrace {

/// The properties of a published object.
struct ObjectFacts {
  ChunkKey key;
  NamespaceId ns{};
  uint64_t generation = 0;
  uint64_t logical_bytes = 0;
  uint64_t stored_bytes = 0;
  uint64_t header_bytes = 0;
  uint32_t sections = 0;
  uint32_t worth = 0;  // packed: storage/format/object_hints.h
  std::optional<RetentionRecord> kept;
  PromptPosition position;
  bool found_again = false;  // recovered from an earlier run
};

/// The catalog calls each function inside the call that it reports. An observer must not publish or
/// unlink objects there.
class CatalogObserver {
 public:
  virtual ~CatalogObserver() = default;
  virtual void object_added(uint32_t /*id*/, const ObjectFacts& /*facts*/) {}
  /// A client read the object or looked it up.
  virtual void object_used(uint32_t /*id*/) {}
  /// A copy of the object failed a check. Copies that were made from it may be damaged too.
  virtual void object_damaged(uint32_t /*id*/) {}
  /// The NVMe copy was damaged and is removed; only DRAM has the object.
  virtual void nvme_copy_lost(uint32_t /*id*/) {}
  /// Eviction removes its last copy on this node; object_unlinked() follows.
  virtual void object_evicted(uint32_t /*id*/) {}
  /// The object is invisible from now on. Its entry is still complete.
  virtual void object_unlinked(uint32_t /*id*/) {}
};
}  // namespace terrace
