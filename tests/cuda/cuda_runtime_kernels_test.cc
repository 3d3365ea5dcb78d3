// Goal: the two kernels that the CUDA runtime starts, and the code around them, give the results of
// their CPU versions. Method: their sources run on fibers. CMake rewrites only the <<<>>> of a
// launch, and this file has the few functions of the runtime and of cuBLAS that they call.
#include <cublas_v2.h>
#include <cuda_runtime.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <numeric>

#include "base/system/prng.h"
#include "kernels/recompute/element_types.h"
#include "tests/cuda/thread_block.h"

namespace terrace {
using std::min;

template <class... Arguments>
auto launch_on_fibers(void (*kernel)(Arguments...), unsigned blocks, unsigned threads, int,
                      cudaStream_t) {
  return [=](Arguments... arguments) {
    EXPECT_TRUE(stand_in::run_grid({blocks, threads}, [&] { kernel(arguments...); }));
  };
}
}  // namespace terrace

#include <layer_kv_on_device.inc>
#include <paged_copy.inc>

namespace terrace {
namespace {

float element(const void* data, size_t index, cudaDataType type) {
  if (type == CUDA_R_32F) return static_cast<const float*>(data)[index];
  const uint16_t bits = static_cast<const uint16_t*>(data)[index];
  return type == CUDA_R_16F ? float_of_f16(bits) : float_of_bf16(bits);
}

/// Multiples of 1/8, so that products and their sums are exact.
std::vector<std::byte> random_elements(size_t count, ElementType type, Prng* random) {
  std::vector<std::byte> bytes(count * bytes_of(type));
  for (size_t i = 0; i < count; ++i) {
    const float value = static_cast<float>(random->below(17)) / 8 - 1;
    const uint16_t half = type == ElementType::f16 ? f16_of(value) : bf16_of(value);
    const void* const from = type == ElementType::f32 ? static_cast<const void*>(&value) : &half;
    std::memcpy(&bytes[i * bytes_of(type)], from, bytes_of(type));
  }
  return bytes;
}

TEST(CudaRuntimeKernelsTest, the_paged_copy_moves_the_bytes_of_its_cpu_version) {
  const std::vector<uint32_t> ids = {4, kNoBlock, 0, 2, 7, 1};  // the pool has no block 7
  for (const uint64_t block_bytes : {48U, 1040U, 9008U}) {      // one for each size of a tile
    for (const PagedDirection direction : {PagedDirection::scatter, PagedDirection::gather}) {
      std::vector<std::byte> wanted(22 * (block_bytes + 16));
      Prng(block_bytes).fill(wanted);
      std::vector<std::byte> found = wanted;
      for (std::vector<std::byte>* memory : {&wanted, &found}) {
        const auto block = [&](uint64_t n) { return &(*memory)[n * (block_bytes + 16)]; };
        const std::array<PagedPlane, 2> planes = {
            {{block(0), block_bytes + 16}, {block(5), block_bytes + 16}}};
        const std::array staged = {block(10), block(13), block(16), block(19)};
        const PagedCopy copy{planes.data(), staged.data(), ids.data(), 2, 2, 3, 5, block_bytes};
        if (memory == &wanted) paged_copy_on_cpu(copy, direction);
        if (memory == &found) {
          ASSERT_NE(found, wanted);
          ASSERT_TRUE(paged_copy_on_device(copy, direction, nullptr).ok());
        }
      }
      EXPECT_TRUE(found == wanted) << block_bytes;
    }
  }
}

TEST(CudaRuntimeKernelsTest, k_and_v_from_layer_inputs_are_those_of_the_cpu_version) {
  constexpr size_t kTokens = 9, kHidden = 24, kHeads = 3, kWidth = kHeads * 16, kBlocks = 5;
  const std::vector<uint32_t> ids = {3, kNoBlock, 0};
  Prng random(1);
  const auto angles = random_elements(size_t{16} * 6, ElementType::f32, &random);
  const auto* const table = reinterpret_cast<const float*>(angles.data());
  for (const ElementType type : {ElementType::f32, ElementType::f16, ElementType::bf16}) {
    for (const RotaryPairs pairs : {RotaryPairs::halves, RotaryPairs::interleaved}) {
      const auto inputs = random_elements(kTokens * kHidden, type, &random);
      const auto weights = random_elements(2 * kWidth * kHidden, type, &random);
      const auto bias = random_elements(kWidth, type, &random);
      const uint64_t block_bytes = 4 * kWidth * bytes_of(type);
      std::vector<std::byte> wanted(2 * kBlocks * block_bytes), found = wanted;
      std::vector<float> scratch(2 * kTokens * kWidth);
      const auto job_in = [&](std::vector<std::byte>& pool) {
        return LayerKv{
            inputs.data(),
            {weights.data(), bias.data(), 16, {pool.data(), block_bytes}},
            {&weights[weights.size() / 2], nullptr, 16, {&pool[pool.size() / 2], block_bytes}},
            {table, table + 6, 15, 12, pairs},
            ids.data(),
            scratch.data(),
            type,
            kTokens,
            kHidden,
            kHeads,
            6,
            4,
            kBlocks};
      };
      ASSERT_EQ(layer_kv_on_device(job_in(found), nullptr).message, "");
      ASSERT_NE(found, wanted);
      layer_kv_on_cpu(job_in(wanted));
      EXPECT_TRUE(found == wanted) << static_cast<int>(type);
    }
  }
}
}  // namespace
}  // namespace terrace

// The names are NVIDIA's. NOLINTBEGIN(readability-identifier-naming,readability-function-size)
cudaError_t cudaGetDevice(int* device) {
  *device = 0;
  return cudaSuccess;
}
cudaError_t cudaDeviceGetAttribute(int* value, cudaDeviceAttr, int) {
  *value = 1;  // processor, so that the kernel's loop repeats
  return cudaSuccess;
}
cudaError_t cudaGetLastError() {
  return cudaSuccess;
}
const char* cudaGetErrorName(cudaError_t) {
  return "error";
}
const char* cudaGetErrorString(cudaError_t) {
  return "error";
}
const char* cublasGetStatusName(cublasStatus_t) {
  return "error";
}
const char* cublasGetStatusString(cublasStatus_t) {
  return "error";
}
cublasStatus_t cublasCreate(cublasHandle_t*) {
  return CUBLAS_STATUS_SUCCESS;
}
cublasStatus_t cublasSetStream(cublasHandle_t, cudaStream_t) {
  return CUBLAS_STATUS_SUCCESS;
}
/// Only c = transpose(a) * b, with matrices by columns.
cublasStatus_t cublasGemmEx(cublasHandle_t, cublasOperation_t of_a, cublasOperation_t of_b, int m,
                            int n, int k, const void*, const void* a, cudaDataType a_type, int lda,
                            const void* b, cudaDataType b_type, int ldb, const void*, void* c,
                            cudaDataType c_type, int ldc, cublasComputeType_t, cublasGemmAlgo_t) {
  if (of_a != CUBLAS_OP_T || of_b != CUBLAS_OP_N || c_type != CUDA_R_32F)
    return CUBLAS_STATUS_NOT_SUPPORTED;
  const auto index = [](int row, int column, int rows) {
    return static_cast<size_t>(row + int64_t{column} * rows);
  };
  for (int at = 0; at < m * n; ++at) {
    float sum = 0;
    for (int i = 0; i < k; ++i) {
      sum += terrace::element(a, index(i, at % m, lda), a_type) *
             terrace::element(b, index(i, at / m, ldb), b_type);
    }
    static_cast<float*>(c)[index(at % m, at / m, ldc)] = sum;
  }
  return CUBLAS_STATUS_SUCCESS;
}
// NOLINTEND(readability-identifier-naming,readability-function-size)
