// Goal: the number of CPUs, which thread counts follow, obeys the quota of every control group
// above the process. Method: tables of the kernel's files; a process in real nested groups.
#include "base/kernel/control_groups.h"

#include <gtest/gtest.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <fstream>
#include <map>
#include <string>
#include <vector>

#include "base/system/cpu.h"

namespace terrace {
namespace {

/// `files`: by their path below /sys/fs/cgroup.
std::optional<uint64_t> quota_with(std::string_view groups,
                                   const std::map<std::string, std::string>& files) {
  return groups_cpu_quota(groups, [&](const std::string& path) {
    const auto found = files.find(path.substr(std::string_view("/sys/fs/cgroup").size()));
    return found == files.end() ? "" : found->second;
  });
}

TEST(CpuQuota, counts_whole_cpus_and_at_least_one) {
  EXPECT_EQ(quota_with("0::/\n", {{"/cpu.max", "400000 100000\n"}}), 4u);
  EXPECT_EQ(quota_with("0::/\n", {{"/cpu.max", "79000 10000\n"}}), 7u);
  EXPECT_EQ(quota_with("0::/\n", {{"/cpu.max", "10000 100000\n"}}), 1u);
  for (const char* none : {"max 100000\n", "", "400000", "400000 0\n", "400000 x", " 5"}) {
    EXPECT_EQ(quota_with("0::/\n", {{"/cpu.max", none}}), std::nullopt) << none;
  }
}

TEST(CpuQuota, is_the_tightest_of_nested_groups) {
  for (const char* own : {"max 100000\n", "1600000 100000\n"}) {
    EXPECT_EQ(quota_with("0::/pods/pod/node\n", {{"/pods/cpu.max", "6400000 100000\n"},
                                                 {"/pods/pod/cpu.max", "400000 100000\n"},
                                                 {"/pods/pod/node/cpu.max", own},
                                                 {"/pods/other/cpu.max", "100000 100000\n"}}),
              4u);
  }
}

TEST(CpuQuota, is_read_in_version_1) {
  const std::map<std::string, std::string> files = {{"/cpu/a/cpu.cfs_quota_us", "300000\n"},
                                                    {"/cpu/a/cpu.cfs_period_us", "50000\n"},
                                                    {"/cpu/a/b/cpu.cfs_quota_us", "-1\n"},
                                                    {"/cpu/a/b/cpu.cfs_period_us", "100000\n"}};
  EXPECT_EQ(quota_with("4:memory:/\n2:cpu,cpuacct:/a/b\n0::/\n", files), 6u);
  EXPECT_EQ(quota_with("3:cpuset:/a/b\n2:cpuacct:/a\n1:cpu:/\n", files), std::nullopt);
}

TEST(CpuQuota, is_found_in_a_container_that_sees_the_path_of_the_host) {
  EXPECT_EQ(quota_with("2:cpu,cpuacct:/docker/1f\n", {{"/cpu/cpu.cfs_quota_us", "200000\n"},
                                                      {"/cpu/cpu.cfs_period_us", "100000\n"}}),
            2u);
}

bool write_group_file(const std::string& path, const char* text) {
  std::ofstream file(path);
  return static_cast<bool>(file << text << std::flush);
}

/// Returns the directory of a new group with a quota of one CPU. Empty: that is not allowed.
std::string make_group_of_one_cpu() {
  for (const auto& [root, quota] :
       {std::pair<std::string, const char*>{"/sys/fs/cgroup/cpu", "/cpu.cfs_quota_us"},
        {"/sys/fs/cgroup", "/cpu.max"}}) {
    std::string group = root + "/terrace-test-" + std::to_string(::getpid());
    if (::access((root + "/cgroup.procs").c_str(), F_OK) != 0) continue;
    if (::mkdir(group.c_str(), 0755) != 0) continue;
    if (write_group_file(group + quota, "100000")) return group;
    ::rmdir(group.c_str());
  }
  return "";
}

TEST(CpuQuota, of_a_real_parent_group_limits_the_count_of_cpus) {
  const std::string outer = make_group_of_one_cpu();
  if (outer.empty()) GTEST_SKIP() << "needs the right to make control groups";
  const std::string inner = outer + "/inner";
  EXPECT_EQ(::mkdir(inner.c_str(), 0755), 0);
  const std::vector<uint32_t> four = {0, 1, 2, 3};
  const pid_t child = ::fork();
  if (child == 0) {
    const bool entered = write_group_file(inner + "/cgroup.procs", "0");
    ::_exit(entered ? static_cast<int>(10 * count_cpus(four) + count_cpus({})) : 0);
  }
  int status = 0;
  EXPECT_EQ(::waitpid(child, &status, 0), child);
  EXPECT_EQ(WEXITSTATUS(status), 11);
  ::rmdir(inner.c_str());
  ::rmdir(outer.c_str());
}
}  // namespace
}  // namespace terrace
