// One run of bytes in a launch of copies. The CUDA kernel reads a table of these.
#pragma once
#include <cstddef>
#include <cstdint>

namespace terrace {

/// Any alignment. The ranges of one launch do not overlap, except that sources may.
struct CopyPiece {
  std::byte* to = nullptr;
  const std::byte* from = nullptr;
  uint64_t bytes = 0;
};

inline constexpr uint32_t kCopyPiecesThreads = 256;  // of one thread block of the kernel
}  // namespace terrace
