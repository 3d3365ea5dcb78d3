// Goal: the CUDA source and each vector unit write the same bytes; invalid jobs are named. Method:
// the CUDA source runs on threads of the CPU, with a barrier for __syncthreads().
// python/tests/engines/vllm/test_vllm_kernels.py compares the results with vLLM and torch.
#include "kernels/documents/kernels.h"

#include <gtest/gtest.h>

#include <barrier>
#include <thread>
#include <tuple>
#include <vector>

#include "kernels/documents/cases.h"

// NOLINTBEGIN(readability-identifier-naming): the names are CUDA's
namespace terrace::kernels::device {
struct Index {
  uint32_t x;
};
thread_local Index threadIdx, blockIdx, blockDim, gridDim;
thread_local std::barrier<>* block_barrier;
}  // namespace terrace::kernels::device

#ifdef __clang__
#pragma clang diagnostic ignored "-Wreserved-macro-identifier"
#endif
#define __device__
#define __global__
#define __launch_bounds__(threads)
#define __shared__ static
#define __syncthreads() block_barrier->arrive_and_wait()
// NOLINTEND(readability-identifier-naming)
#include "kernels/documents/device_code.cu"

namespace terrace::kernels {
namespace {

/// With fewer blocks and threads than a GPU gets, so that the kernels' loops repeat.
template <class Job>
void run_device_code(const Job& job) {
#define TERRACE_NAMED(kernel) std::pair(#kernel, &device::kernel)
  const auto [name, kernel] = std::get<std::pair<const char*, void (*)(Job)>>(
      std::tuple(TERRACE_NAMED(terrace_rope_scatter_kernel), TERRACE_NAMED(terrace_merge_kernel),
                 TERRACE_NAMED(terrace_selection_kernel), TERRACE_NAMED(terrace_deviation_kernel)));
#undef TERRACE_NAMED
  const Launch launch = launch_of(job);
  ASSERT_STREQ(kKernelNames[launch.kernel], name);
  const uint32_t groups = std::min(launch.groups, 3u);
  const uint32_t threads = std::is_same_v<Job, Deviation> ? launch.threads : 13;
  std::barrier<> barrier(threads);
  std::vector<std::thread> running;
  running.reserve(threads);
  for (uint32_t thread = 0; thread < threads; ++thread) {
    running.emplace_back([&, thread, run = kernel] {
      device::threadIdx.x = thread;
      device::blockDim.x = threads;
      device::gridDim.x = groups;
      device::block_barrier = &barrier;
      for (device::blockIdx.x = 0; device::blockIdx.x < groups; ++device::blockIdx.x) {
        run(job);
        barrier.arrive_and_wait();  // the next block gets the same shared memory
      }
    });
  }
  for (std::thread& thread : running) thread.join();
}

TEST(DocumentKernelsTest, the_cuda_source_and_each_vector_unit_write_the_same_bytes) {
  visit_cases([](const std::string& name, const std::vector<std::byte>& bytes, const auto& job_at) {
    std::vector<std::byte> wanted = bytes;
    ASSERT_EQ(problem_of(job_at(wanted.data())), "") << name;
    run_device_code(job_at(wanted.data()));
    EXPECT_FALSE(wanted == bytes) << name;
    for (const VectorUnit unit : {VectorUnit::baseline, VectorUnit::avx2, VectorUnit::avx512}) {
      if (unit > best_vector_unit()) break;
      std::vector<std::byte> found = bytes;
      run_on_cpu(job_at(found.data()), unit);
      EXPECT_TRUE(found == wanted) << name << ", unit " << static_cast<int>(unit);
    }
  });
}

TEST(DocumentKernelsTest, names_an_invalid_argument) {
  float numbers[2] = {};
  int64_t index = 0;
  EXPECT_EQ(problem_of(Selection{numbers, &index, 2, 3}),
            "count 3: at most 2, the number of scores");
  EXPECT_EQ(problem_of(Selection{numbers, nullptr, 2, 1}), "indexes is null");
  EXPECT_EQ(problem_of(Selection{}), "");
  EXPECT_EQ(problem_of(Deviation{numbers, reinterpret_cast<char*>(numbers) + 2, numbers, 1, 1}),
            "b: its address must be a multiple of 4");
  EXPECT_EQ(problem_of(AttentionMerge{.head_size = 4097}), "head_size 4097: 1 to 4096");
  RopeScatter job{.heads = 1, .head_size = 8, .rotary_dim = 8, .blocks = 1, .block_tokens = 1};
  EXPECT_EQ(problem_of(job), "");
  job.table_type = ElementType::f16;
  EXPECT_EQ(problem_of(job), "cos_sin must have the type of K, or float32");
  job.block_tokens = 0;
  EXPECT_EQ(problem_of(job), "blocks and block_tokens must be at least 1");
  job.heads = 4097;
  EXPECT_EQ(problem_of(job), "heads 4097: 1 to 4096");
}
}  // namespace
}  // namespace terrace::kernels
