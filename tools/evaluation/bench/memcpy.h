// Measures the ceiling of shared memory on this machine, and what a checksum costs there: two
// threads that copy, as in a fetch. Blocking.
#pragma once
#include <cstddef>
#include <span>

#include "base/clock.h"
#include "tools/evaluation/bench/math.h"

namespace terrace {

enum class CopyKind {
  library,    // memcpy
  verifying,  // the copy of a fetch over shared memory: with CRC32C, and stores past the caches
  streaming,  // the same loads and stores without the checksum
};

/// Copies `from` to `into` in pieces of 1 MiB, repeatedly until `duration` has passed. Both must
/// have the same size of whole MiB, and `into` must be aligned to a cache line.
Figure copy_for(Nanos duration, std::span<const std::byte> from, std::span<std::byte> into,
                CopyKind kind);
}  // namespace terrace
