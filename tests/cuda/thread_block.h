// Runs CUDA source on a CPU: the threads of a block are fibers, which take turns at barriers. One
// grid at a time in a process. Include it before the .cu files.
#pragma once
#include <cstdint>
#include <functional>

namespace terrace::stand_in {

struct Grid {
  unsigned blocks = 0, threads = 0;  // at most 1,024 threads
  unsigned skipped_barrier = 0;      // as skip_barrier in stand_in.h
};
/// Each thread runs alone until its next barrier, upwards in one block and downwards in the next.
/// So a missing barrier gives wrong results. False: threads wait at a barrier for ever.
bool run_grid(const Grid& grid, const std::function<void()>& kernel);
void barrier(unsigned id, unsigned threads);

struct Index {
  unsigned x = 0;
};
}  // namespace terrace::stand_in

// The names are CUDA's.
// NOLINTBEGIN(readability-identifier-naming,bugprone-reserved-identifier)
extern terrace::stand_in::Index threadIdx, blockIdx, blockDim, gridDim;
#ifndef __VECTOR_TYPES_H__  // the toolkit's headers have these
struct alignas(16) uint4 {
  unsigned x, y, z, w;
};
#define __device__
#define __global__
#define __host__
#endif
#undef __launch_bounds__
#undef __shared__
#define __launch_bounds__(threads)
#define __shared__ static
#define __ldcs(at) (*(at))
#define __ldcv(at) (*(at))
#define __syncthreads() ::terrace::stand_in::barrier(0, blockDim.x)
#define __syncwarp() ::terrace::stand_in::barrier(1 + threadIdx.x / 32, 32)
// NOLINTEND(readability-identifier-naming,bugprone-reserved-identifier)
