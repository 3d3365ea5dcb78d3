// The state of a job that clears a whole namespace. Thread-confined.
#pragma once
#include <cstdint>
#include <memory>
#include <optional>
#include <vector>

#include "base/chunk_key.h"

namespace terrace {

/// Owned by shared pointers, because removals that it started may end after its caller has gone.
struct ClearScan : std::enable_shared_from_this<ClearScan> {
  static constexpr uint32_t kStartMax = 64;  // per step
  static constexpr uint32_t kRunningMax = 256;
  static constexpr size_t kNamesMax = 1'000'000;  // names of the shared tier per listing
  NamespaceId ns{};
  std::optional<Tier> tier;    // nullopt: all tiers
  std::vector<ChunkKey> only;  // only these keys; empty: all keys
  // Results so far.
  uint64_t cleared = 0;
  uint64_t bytes = 0;  // logical bytes of the cleared objects
  uint64_t kept = 0;   // not cleared: pinned, or in use
  uint64_t failed = 0;
  // Progress.
  uint32_t next = 0;  // index id at which the next step begins
  uint32_t running = 0;
  bool listed = false;          // `names` is filled
  bool whole = true;            // `only` was empty
  bool cut = false;             // the listing was full, so `names` is incomplete
  uint64_t gone = 0;            // objects that do not exist any more, cleared or not
  uint64_t gone_before = 0;     // value of `gone` when `names` was listed
  std::vector<ChunkKey> names;  // still to be cleared from the shared tier, or from `only`
};
}  // namespace terrace
