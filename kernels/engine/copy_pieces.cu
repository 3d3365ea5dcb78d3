// The paged copy for any layout: planes of different sizes, several pools, and sources in pieces.
// One thread block copies one piece at a time. CudaDevice loads this kernel by its name.
#include "kernels/engine/copy_piece.h"

namespace {
constexpr uint32_t kLoads = 4;  // that a thread starts before its first store
constexpr uint32_t kThreads = terrace::kCopyPiecesThreads;
}  // namespace

extern "C" __global__ void __launch_bounds__(kThreads)
    terrace_copy_pieces(const terrace::CopyPiece* pieces, uint64_t count) {
  __shared__ uint64_t shared[3];  // the table is in host memory, so only one thread reads it
  for (uint64_t p = blockIdx.x; p < count; p += gridDim.x) {
    __syncthreads();
    if (threadIdx.x < 3) {
      shared[threadIdx.x] = __ldcv(reinterpret_cast<const uint64_t*>(pieces + p) + threadIdx.x);
    }
    __syncthreads();
    auto* const to = reinterpret_cast<unsigned char*>(shared[0]);
    const auto* const from = reinterpret_cast<const unsigned char*>(shared[1]);
    const uint64_t bytes = shared[2];
    const bool aligned = (shared[0] | shared[1]) % sizeof(uint4) == 0;
    const uint64_t vectors = aligned ? bytes / sizeof(uint4) : 0;
    // __ldcv bypasses the caches, because the host reuses the ring between launches.
    for (uint64_t first = threadIdx.x; first < vectors; first += kLoads * kThreads) {
      uint4 held[kLoads];
#pragma unroll
      for (uint32_t i = 0; i < kLoads; ++i) {
        const uint64_t at = first + i * kThreads;
        if (at < vectors) held[i] = __ldcv(reinterpret_cast<const uint4*>(from) + at);
      }
#pragma unroll
      for (uint32_t i = 0; i < kLoads; ++i) {
        const uint64_t at = first + i * kThreads;
        if (at < vectors) reinterpret_cast<uint4*>(to)[at] = held[i];
      }
    }
    for (uint64_t at = vectors * sizeof(uint4) + threadIdx.x; at < bytes; at += kThreads) {
      to[at] = __ldcv(from + at);
    }
  }
}

static_assert(sizeof(terrace::CopyPiece) == 3 * sizeof(uint64_t));
