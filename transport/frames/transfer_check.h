// Checks that every transport makes before it accepts a transfer. Pure functions.
#pragma once
#include <sys/uio.h>

#include <cstddef>
#include <span>
#include <vector>

#include "base/limits.h"
#include "base/region.h"
#include "base/status.h"

namespace terrace {

/// Copies the non-empty pieces and returns their total, or SIZE_MAX if it exceeds the limit of a
/// long frame.
size_t copy_pieces(std::span<const iovec> from, std::vector<iovec>* to);
/// kInvalidArgument: over `bytes_max`, too many spans or pieces, or totals that differ.
Status check_transfer(std::span<const RemoteSpan> spans, size_t pieces, size_t local_bytes,
                      size_t bytes_max = kFramePayloadBytesMax);
/// Whether one of `pieces` overlaps `memory`.
bool overlaps(std::span<const iovec> pieces, std::span<const std::byte> memory);
}  // namespace terrace
