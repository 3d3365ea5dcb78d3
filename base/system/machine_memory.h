// How much memory the machine has, and how much of it this process can still get. Thread-safe.
#pragma once
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>

namespace terrace {

/// The machine's total memory.
uint64_t machine_memory_bytes();
/// What is left of one limit on the memory of this process.
struct MemoryLeft {
  uint64_t bytes = 0;
  uint64_t limit = 0;
  std::string of;  // whose limit it is: "the machine", or a control group and its file
};
/// The memory that this process can still use: what the machine has available, or less if a control
/// group of this process has a lower limit. A process that uses more may be killed. nullopt if the
/// kernel reports neither.
std::optional<MemoryLeft> memory_left();
/// The kernel's files for reserved huge pages of 2 MiB. Slabs use no other size. /proc/meminfo and
/// vm.nr_hugepages are about the default size, which may be another.
inline constexpr char kHugePagesFolder[] = "/sys/kernel/mm/hugepages/hugepages-2048kB/";
/// Reserved huge pages of 2 MiB that are free. They count neither in memory_left() nor in the
/// limits of control groups.
uint64_t free_huge_page_bytes();
/// The size of a transparent huge page: 2 MiB with pages of 4 KiB, and 512 MiB with 64 KiB.
uint64_t transparent_huge_page_bytes();

/// MemAvailable from the text of /proc/meminfo, in bytes. nullopt if it has no such line.
std::optional<uint64_t> meminfo_available(std::string_view meminfo);
/// What ZFS gives up of its cache when memory is scarce, from the text of its arcstats file, in
/// bytes. MemAvailable lacks it. 0 without ZFS.
uint64_t zfs_reclaimable(std::string_view arcstats);
/// free_huge_page_bytes() from the texts of free_hugepages and resv_hugepages.
uint64_t huge_page_bytes_left(std::string_view free, std::string_view promised);
/// What is left of a control group's limit, from the texts of its memory.max, memory.current and
/// memory.stat. The page cache of files counts as free, because the kernel reclaims it before it
/// enforces the limit. nullopt if there is no limit.
std::optional<uint64_t> group_memory_left(std::string_view max, std::string_view current,
                                          std::string_view stat);
/// What is left of the tightest limit of a process's control groups and their parents. `groups` is
/// the text of its /proc/PID/cgroup; version 2 and the memory controller of version 1 are read.
/// `read` returns the text of a file, empty if there is none. nullopt if there is no limit.
std::optional<MemoryLeft> groups_memory_left(
    std::string_view groups, const std::function<std::string(const std::string& path)>& read);
}  // namespace terrace
