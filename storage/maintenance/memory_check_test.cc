#include "storage/maintenance/memory_check.h"

#include <gtest/gtest.h>

#include "base/limits.h"
#include "base/system/memory_file.h"

namespace terrace {
namespace {

MemoryLeft group(uint64_t bytes) {
  return {bytes, 512 * kMiB, "control group (/sys/fs/cgroup/small/memory.max)"};
}

TEST(MemoryCheck, names_both_figures_and_the_cure) {
  const Status refused = check_memory({2 * kGiB, 100 * kMiB, 0}, group(500 * kMiB));
  EXPECT_EQ(refused.code(), StatusCode::kResourceExhausted);
  EXPECT_EQ(refused.message(),
            "dram_bytes=2147483648 (2048 MiB) and 100 MiB for buffers and the program do not fit "
            "in memory: the control group (/sys/fs/cgroup/small/memory.max) has 500 MiB left of "
            "512 MiB; lower dram_bytes, or give the node more memory");
}

TEST(MemoryCheck, everything_counts_to_the_last_byte) {
  const MemoryNeed need{400 * kMiB, 100 * kMiB, 0};
  EXPECT_TRUE(check_memory(need, group(500 * kMiB)).ok());
  EXPECT_FALSE(check_memory(need, group(500 * kMiB - 1)).ok());
  EXPECT_TRUE(check_memory(need, std::nullopt).ok()) << "the kernel reports nothing";
}

TEST(MemoryCheck, memory_that_is_there_already_is_not_needed_again) {
  EXPECT_TRUE(check_memory({400 * kMiB, 100 * kMiB, 300 * kMiB}, group(200 * kMiB)).ok());
  EXPECT_FALSE(check_memory({400 * kMiB, 100 * kMiB, 300 * kMiB}, group(199 * kMiB)).ok());
  EXPECT_FALSE(check_memory({400 * kMiB, 100 * kMiB, 9 * kGiB}, group(99 * kMiB)).ok())
      << "more huge pages than the tier can use do not help the rest";
}

TEST(MemoryCheck, counts_the_pages_of_retained_slabs_and_the_buffers_of_the_tiers) {
  StoreConfig config;
  config.huge_pages = false;
  config.dram_bytes = 64 * kMiB;
  config.hbm_bytes = 6 * kMiB;
  const uint64_t plain = memory_need(config, {}, false).other_bytes;
  EXPECT_EQ(memory_need(config, {}, true).other_bytes, plain + config.hbm_bytes);
  config.data_directory = "/data";
  EXPECT_GE(memory_need(config, {}, false).other_bytes, plain + config.staging_size());

  RetainedSlabs retained;
  auto file = make_memory_file("test-slab", 4 * kMiB);
  ASSERT_TRUE(file.ok());
  const std::string bytes(kMiB, 'x');
  ASSERT_EQ(::pwrite(file->get(), bytes.data(), bytes.size(), 0), static_cast<ssize_t>(kMiB));
  retained.files.push_back({"slab", *std::move(file)});
  EXPECT_EQ(memory_need(config, retained, false).present_bytes, kMiB) << "not its size";
}
}  // namespace
}  // namespace terrace
