// Lets a transport store bytes at their final place instead of in a buffer from which they would be
// copied there. Pure.
#pragma once
#include <sys/uio.h>

#include <span>
#include <vector>

#include "kernels/engine/copy_piece.h"

namespace terrace {

/// Copies out of a buffer, in the order of their sources, which do not overlap.
using Redirection = std::span<const CopyPiece>;

/// `destinations`, with each byte that is the source of a copy replaced by that copy's target.
std::vector<iovec> redirect(std::span<const iovec> destinations, Redirection copies);
}  // namespace terrace
