// Bytes that lie in several runs of memory. Values only.
#pragma once
#include <sys/uio.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>

#include "base/check.h"

namespace terrace {

/// Calls `take` with the bytes [skip, skip + bytes) of `memory`, one iovec at a time. `memory` must
/// have them.
template <class Take>
void for_each_run(std::span<const iovec> memory, uint64_t skip, uint64_t bytes, Take take) {
  for (const iovec& run : memory) {
    const uint64_t skipped = std::min<uint64_t>(skip, run.iov_len);
    const uint64_t length = std::min<uint64_t>(bytes, run.iov_len - skipped);
    if (length > 0) take(iovec{static_cast<std::byte*>(run.iov_base) + skipped, length});
    skip -= skipped;
    bytes -= length;
  }
  TERRACE_CHECK(bytes == 0);
}
}  // namespace terrace
