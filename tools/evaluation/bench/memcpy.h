// Measures the ceiling of shared memory on this machine: one thread that copies with memcpy.
// Blocking; single-threaded.
#pragma once
#include <cstddef>
#include <span>

#include "base/clock.h"
#include "tools/evaluation/bench/math.h"

namespace terrace {

/// Copies `from` to `into`, which must have the same size, in pieces of 1 MiB. Repeats this until
/// `duration` has passed.
Figure copy_for(Nanos duration, std::span<const std::byte> from, std::span<std::byte> into);
}  // namespace terrace
