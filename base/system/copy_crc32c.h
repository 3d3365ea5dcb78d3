// Copies bytes and computes their CRC32C in the same pass, for transports that copy with the CPU.
// base/crc32c/choice.h finds the fastest way on this CPU. Thread-safe.
#pragma once
#include <cstddef>
#include <cstdint>
#include <span>

namespace terrace {

/// Copies `from` to `to`, which must not overlap, and returns the CRC32C of the bytes that it
/// stored, continuing from `crc` (0 to start). The CRC matches the stored bytes even if a peer
/// changes the source during the copy. `may_stream`: this CPU will not read the bytes soon, so the
/// copy bypasses the caches if that is faster. `next`: the source of the next copy, which this one
/// prefetches; null: it follows `from`.
uint32_t copy_with_crc32c(std::byte* to, std::span<const std::byte> from, uint32_t crc,
                          bool may_stream, const std::byte* next = nullptr);
}  // namespace terrace
