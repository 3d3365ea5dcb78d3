// Goal: all vector units write the same bytes; invalid jobs are named.
// tests/cuda/cuda_kernels_test.cc compares the CUDA source with them.
// python/tests/engines/vllm/test_vllm_kernels.py compares the results with vLLM and torch.
#include "kernels/documents/kernels.h"

#include <gtest/gtest.h>

#include <vector>

#include "kernels/documents/cases.h"

namespace terrace::kernels {
namespace {

TEST(DocumentKernelsTest, all_vector_units_write_the_same_bytes) {
  visit_cases([](const std::string& name, const std::vector<std::byte>& bytes, const auto& job_at) {
    std::vector<std::byte> wanted = bytes;
    ASSERT_EQ(problem_of(job_at(wanted.data())), "") << name;
    run_on_cpu(job_at(wanted.data()), VectorUnit::baseline);
    EXPECT_FALSE(wanted == bytes) << name;
    for (const VectorUnit unit : {VectorUnit::avx2, VectorUnit::avx512}) {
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
