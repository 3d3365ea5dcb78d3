// S3 servers store an object in chunks of a few MiB, and some read each chunk of a range as a
// whole. A range that ends within a chunk then costs the server twice as much. Pure functions.
#pragma once
#include <cstdint>

#include "storage/shared/medium/shared_medium.h"

namespace terrace {

/// If `second` continues the read `first`, moves their border to the nearest multiple of
/// `alignment`, unless one of them would become empty. Returns whether bytes have changed their
/// request. The memory of both is then valid only if both succeed.
bool align_border(SharedRequest* first, SharedRequest* second, uint64_t alignment);
}  // namespace terrace
