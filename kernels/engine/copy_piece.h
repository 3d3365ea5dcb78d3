// The rows of the tables that the CUDA kernels for copies and checksums read.
#pragma once
#include <cstddef>
#include <cstdint>

namespace terrace {

/// One run of bytes in a launch of copies. Any alignment. The ranges of one launch do not overlap,
/// except that sources may.
struct CopyPiece {
  std::byte* to = nullptr;
  const std::byte* from = nullptr;
  uint64_t bytes = 0;
};

/// One run of bytes in a launch of checksums. Any alignment.
struct alignas(16) ChecksumPiece {
  const std::byte* from = nullptr;
  uint32_t bytes = 0;
  uint32_t crc = 0;  // the kernel writes the CRC32C of the bytes
};

/// A thread block stays on one processor of a GPU, so a launch with few blocks leaves the other
/// processors to the model. Each block is large, and has teams that take one piece at a time.
inline constexpr uint32_t kPieceThreads = 1024;
inline constexpr uint32_t kCopyTeamThreads = 256, kChecksumTeamThreads = 64;
}  // namespace terrace
