// The paged copy for any layout: planes of different sizes, several pools, and sources in pieces.
// CudaDevice loads this kernel by its name.
#include "kernels/engine/copy_piece.h"

namespace terrace::copy_kernel {
constexpr uint32_t kLoads = 4;  // that a thread starts before its first store
constexpr uint32_t kTeams = kPieceThreads / kCopyTeamThreads;
constexpr uint32_t kRows = 64;  // of the table, that a block reads at once
constexpr uint32_t kWords = sizeof(CopyPiece) / sizeof(uint64_t);
static_assert(kWords == 3 && kRows * kWords <= kPieceThreads);

/// `row` is a CopyPiece. `thread` is the index in the team.
__device__ inline void copy_piece(const uint64_t* row, uint32_t thread) {
  auto* const to = reinterpret_cast<unsigned char*>(row[0]);
  const auto* const from = reinterpret_cast<const unsigned char*>(row[1]);
  const uint64_t bytes = row[2];
  const uint64_t vectors = (row[0] | row[1]) % sizeof(uint4) == 0 ? bytes / sizeof(uint4) : 0;
  // __ldcv bypasses the caches, because the host reuses the ring between launches.
  for (uint64_t first = thread; first < vectors; first += kLoads * kCopyTeamThreads) {
    uint4 held[kLoads] = {};
#pragma unroll
    for (uint32_t i = 0; i < kLoads; ++i) {
      const uint64_t at = first + i * kCopyTeamThreads;
      if (at < vectors) held[i] = __ldcv(reinterpret_cast<const uint4*>(from) + at);
    }
#pragma unroll
    for (uint32_t i = 0; i < kLoads; ++i) {
      const uint64_t at = first + i * kCopyTeamThreads;
      if (at < vectors) reinterpret_cast<uint4*>(to)[at] = held[i];
    }
  }
  for (uint64_t at = vectors * sizeof(uint4) + thread; at < bytes; at += kCopyTeamThreads) {
    to[at] = __ldcv(from + at);
  }
}

/// The blocks take the pieces in turn, so that a few large ones spread too.
extern "C" __global__ void __launch_bounds__(kPieceThreads)
    terrace_copy_pieces(const CopyPiece* pieces, uint64_t count) {
  __shared__ uint64_t rows[kRows * kWords];  // the table is in host memory, so it is read only once
  for (uint64_t first = blockIdx.x; first < count; first += uint64_t{kRows} * gridDim.x) {
    const uint64_t piece = first + uint64_t{threadIdx.x / kWords} * gridDim.x;
    if (threadIdx.x < kRows * kWords) {
      const auto* const words = reinterpret_cast<const uint64_t*>(pieces);
      rows[threadIdx.x] = piece < count ? __ldcv(words + piece * kWords + threadIdx.x % kWords) : 0;
    }
    __syncthreads();
    for (uint32_t row = threadIdx.x / kCopyTeamThreads; row < kRows; row += kTeams) {
      if (rows[row * kWords + 2] > 0)
        copy_piece(&rows[row * kWords], threadIdx.x % kCopyTeamThreads);
    }
    __syncthreads();
  }
}
}  // namespace terrace::copy_kernel
