#include "base/system/machine_memory.h"

#include <gtest/gtest.h>

#include <map>
#include <string>

namespace terrace {
namespace {

TEST(MachineMemory, is_what_the_texts_say) {
  EXPECT_EQ(meminfo_available("MemTotal: 100 kB\nMemAvailable:     77 kB\nX: 1 kB\n"), 77u * 1024);
  EXPECT_EQ(meminfo_available("MemTotal: 100 kB\n"), std::nullopt);
  EXPECT_EQ(meminfo_available("MemAvailable: kB\n"), std::nullopt);
  EXPECT_EQ(huge_page_bytes_left("7\n", "2\n"), 5u * 2048 * 1024);
  EXPECT_EQ(huge_page_bytes_left("", ""), 0u);
  EXPECT_EQ(meminfo_available("MemAvailable: 18446744073709551615 kB\n"), std::nullopt);
  const std::string arcstats =
      "13 1 0x01 147 39984 44 99\nname                            type data\n"
      "c                               4    900\nc_min                           4    200\n"
      "size                            4    700\n";
  EXPECT_EQ(zfs_reclaimable(arcstats), 500u);
  EXPECT_EQ(zfs_reclaimable(""), 0u);
  EXPECT_EQ(group_memory_left("1000\n", "300\n", ""), 700u);
  EXPECT_EQ(group_memory_left("1000\n", "3000\n", ""), 0u);
  EXPECT_EQ(group_memory_left("max\n", "300\n", ""), std::nullopt);
  EXPECT_EQ(group_memory_left("", "", ""), std::nullopt);
}

TEST(MachineMemory, page_cache_that_nobody_uses_is_not_in_the_way) {
  const std::string stat =
      "anon 5\nfile 900\ninactive_anon 3\ninactive_file 700\nactive_file 100\nslab 1";
  EXPECT_EQ(group_memory_left("1000\n", "950\n", stat), 850u);
  EXPECT_EQ(group_memory_left("1000\n", "700\n", stat), 1000u) << "read at another time";
  EXPECT_EQ(group_memory_left("1000\n", "1700\n", stat), 100u);
  EXPECT_EQ(group_memory_left("1000\n", "950\n", "inactive_file 1\ntotal_inactive_file 500\n"),
            550u);
  EXPECT_EQ(group_memory_left("1000\n", "950\n", "inactive_file x\n\n"), 50u);
}

/// File contents by path.
using Tree = std::map<std::string, std::string>;

std::optional<MemoryLeft> tightest(const Tree& tree, const std::string& groups) {
  return groups_memory_left(groups, [&](const std::string& path) {
    const auto found = tree.find(path);
    return found == tree.end() ? std::string() : found->second;
  });
}

std::optional<uint64_t> left_in(const Tree& tree, const std::string& groups) {
  const std::optional<MemoryLeft> left = tightest(tree, groups);
  return left ? std::optional(left->bytes) : std::nullopt;
}

TEST(MachineMemory, of_a_unit_is_what_the_tightest_of_its_groups_has) {
  const std::string groups = "0::/system.slice/terraced.service\n";
  const std::string root = "/sys/fs/cgroup";
  Tree tree = {{root + "/system.slice/terraced.service/memory.max", "5000\n"},
               {root + "/system.slice/terraced.service/memory.current", "1000\n"},
               {root + "/system.slice/memory.max", "max\n"},
               {root + "/system.slice/memory.current", "7000\n"}};
  EXPECT_EQ(left_in(tree, groups), 4000u);
  tree[root + "/system.slice/memory.max"] = "9000\n";
  EXPECT_EQ(left_in(tree, groups), 2000u) << "with all others of the slice";
  EXPECT_EQ(tightest(tree, groups)->limit, 9000u);
  EXPECT_EQ(tightest(tree, groups)->of, "control group (" + root + "/system.slice/memory.max)");
  tree[root + "/system.slice/terraced.service/memory.max"] = "max\n";
  EXPECT_EQ(left_in(tree, groups), 2000u);
  EXPECT_EQ(left_in(tree, "0::/system.slice/other.service"), 2000u);
  EXPECT_EQ(left_in(tree, "0::/\n"), std::nullopt);
  EXPECT_EQ(left_in(tree, ""), std::nullopt);
  EXPECT_EQ(left_in(tree, "nonsense\n0:\n::\n"), std::nullopt);
  // In a container, the root is the container's group, whatever the path is.
  tree = {{root + "/memory.max", "300\n"}, {root + "/memory.current", "100\n"}};
  for (const char* path : {"0::/\n", "0::/kubepods/pod7/abc\n", "0::/../../abc\n"}) {
    EXPECT_EQ(left_in(tree, path), 200u) << path;
  }
}

TEST(MachineMemory, of_version_one_is_the_memory_controllers) {
  const std::string root = "/sys/fs/cgroup/memory";
  Tree tree = {{root + "/a/b/memory.limit_in_bytes", "800\n"},
               {root + "/a/b/memory.usage_in_bytes", "300\n"},
               {root + "/memory.limit_in_bytes", "9223372036854771712\n"},
               {root + "/memory.usage_in_bytes", "900\n"},
               {root + "/c/memory.limit_in_bytes", "1\n"},
               {root + "/c/memory.usage_in_bytes", "1\n"}};
  const std::string others = "12:cpu,cpuacct:/c\n11:memory_like:/c\n1:name=systemd:/c\n0::/c\n";
  EXPECT_EQ(left_in(tree, others + "9:memory:/a/b\n"), 500u);
  EXPECT_EQ(left_in(tree, others + "9:hugetlb,memory:/a/b\n"), 500u);
  EXPECT_EQ(left_in(tree, others), std::nullopt);
  tree[root + "/a/memory.limit_in_bytes"] = "700\n";
  tree[root + "/a/memory.usage_in_bytes"] = "650\n";
  EXPECT_EQ(left_in(tree, others + "9:memory:/a/b\n"), 50u);
}

TEST(MachineMemory, of_this_machine_is_more_than_what_is_available) {
  const std::optional<MemoryLeft> left = memory_left();
  ASSERT_TRUE(left.has_value());
  EXPECT_GT(left->bytes, 0u);
  EXPECT_LE(left->bytes, machine_memory_bytes());
  EXPECT_LE(left->bytes, left->limit);
}
}  // namespace
}  // namespace terrace
