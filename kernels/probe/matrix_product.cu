// One thread block for each tile of the result, and one thread for each of its numbers.
#include "kernels/probe/matrix_product.h"

namespace terrace::product_kernel {

extern "C" __global__ void __launch_bounds__(kProductTile* kProductTile)
    terrace_matrix_product(SquareProduct job) {
  __shared__ float a[kProductTile][kProductTile], b[kProductTile][kProductTile];
  const uint32_t tiles = job.size / kProductTile;
  const uint32_t y = threadIdx.x / kProductTile, x = threadIdx.x % kProductTile;
  const uint64_t row = blockIdx.x / tiles * kProductTile + y;
  const uint64_t column = blockIdx.x % tiles * kProductTile + x;
  float sum = 0;
  for (uint64_t first = 0; first < job.size; first += kProductTile) {
    a[y][x] = job.a[row * job.size + first + x];
    b[y][x] = job.b[(first + y) * job.size + column];
    __syncthreads();
    for (uint32_t i = 0; i < kProductTile; ++i) sum += a[y][i] * b[i][x];
    __syncthreads();
  }
  job.c[row * job.size + column] = sum;
}
}  // namespace terrace::product_kernel
