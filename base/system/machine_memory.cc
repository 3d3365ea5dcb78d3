#include "base/system/machine_memory.h"

#include <sys/sysinfo.h>
#include <unistd.h>

#include <algorithm>
#include <string>

#include "base/kernel/control_groups.h"
#include "base/limits.h"

namespace terrace {
namespace {

/// The number in the line that begins with `name`.
std::optional<uint64_t> number_after(std::string_view text, std::string_view name) {
  while (!text.empty()) {
    if (text.starts_with(name)) return leading_number(text.substr(name.size()));
    text.remove_prefix(std::min(text.find('\n'), text.size() - 1) + 1);
  }
  return std::nullopt;
}

std::optional<MemoryLeft> least(std::optional<MemoryLeft> a, std::optional<MemoryLeft> b) {
  if (a && b) return a->bytes <= b->bytes ? a : b;
  return a ? a : b;
}

/// The number in a line of /proc/meminfo that counts KiB, in bytes.
std::optional<uint64_t> meminfo_bytes(std::string_view meminfo, std::string_view name) {
  const std::optional<uint64_t> kib = number_after(meminfo, name);
  if (!kib || *kib > ~uint64_t{0} / 1024) return std::nullopt;
  return *kib * 1024;
}

/// Page cache of files in a control group. Memory files are not part of it. In version 1, the plain
/// names count the group alone, and those with "total_" include its children. Version 2 has only
/// the plain ones, which include them.
uint64_t file_cache_bytes(std::string_view stat) {
  uint64_t all = 0;
  for (const std::string name : {"inactive_file ", "active_file "}) {
    const std::optional<uint64_t> total = number_after(stat, "total_" + name);
    all += total ? *total : number_after(stat, name).value_or(0);
  }
  return all;
}
}  // namespace

uint64_t machine_memory_bytes() {
  struct sysinfo memory {};
  ::sysinfo(&memory);
  return uint64_t{memory.totalram} * memory.mem_unit;
}

std::optional<uint64_t> meminfo_available(std::string_view meminfo) {
  return meminfo_bytes(meminfo, "MemAvailable:");
}

uint64_t zfs_reclaimable(std::string_view arcstats) {
  // Lines: name, type, value. The type of these is always 4, an unsigned number of 64 bits.
  const auto value = [arcstats](std::string_view name) -> uint64_t {
    size_t at = arcstats.find("\n" + std::string(name) + " ");
    if (at == std::string_view::npos) return 0;
    at = arcstats.find(" 4 ", at);
    return at == std::string_view::npos ? 0 : leading_number(arcstats.substr(at + 3)).value_or(0);
  };
  const uint64_t size = value("size");
  return size - std::min(size, value("c_min"));
}

uint64_t huge_page_bytes_left(std::string_view free, std::string_view promised) {
  const uint64_t pages = leading_number(free).value_or(0);
  return (pages - std::min(pages, leading_number(promised).value_or(0))) * kHugePageBytes;
}

std::optional<uint64_t> group_memory_left(std::string_view max, std::string_view current,
                                          std::string_view stat) {
  const std::optional<uint64_t> limit = leading_number(max);  // "max" means no limit
  const std::optional<uint64_t> used = leading_number(current);
  if (!limit || !used) return std::nullopt;
  return *limit - std::min(*limit, *used - std::min(*used, file_cache_bytes(stat)));
}

std::optional<MemoryLeft> groups_memory_left(
    std::string_view groups, const std::function<std::string(const std::string& path)>& read) {
  std::optional<MemoryLeft> left;
  for (const auto& [group, version1] : control_groups(groups, "memory")) {
    const std::string max = group + (version1 ? "/memory.limit_in_bytes" : "/memory.max");
    const std::string current = group + (version1 ? "/memory.usage_in_bytes" : "/memory.current");
    const std::string limit = read(max);
    const std::optional<uint64_t> bytes =
        group_memory_left(limit, read(current), read(group + "/memory.stat"));
    if (bytes) {
      left = least(left, MemoryLeft{*bytes, *leading_number(limit), "control group (" + max + ")"});
    }
  }
  return left;
}

std::optional<MemoryLeft> memory_left() {
  std::optional<MemoryLeft> machine;
  if (const std::optional<uint64_t> bytes = meminfo_available(read_kernel_file("/proc/meminfo"))) {
    const uint64_t zfs = zfs_reclaimable(read_kernel_file("/proc/spl/kstat/zfs/arcstats"));
    machine = MemoryLeft{*bytes + zfs, machine_memory_bytes(), "machine"};
  }
  return least(machine,
               groups_memory_left(read_kernel_file("/proc/self/cgroup"), read_kernel_file));
}

uint64_t free_huge_page_bytes() {
  const std::string folder = kHugePagesFolder;
  return huge_page_bytes_left(read_kernel_file(folder + "free_hugepages"),
                              read_kernel_file(folder + "resv_hugepages"));
}

uint64_t transparent_huge_page_bytes() {
  // It replaces one page table, which is a page with an entry of 8 bytes for each page.
  const auto page = static_cast<uint64_t>(::sysconf(_SC_PAGESIZE));
  return page / 8 * page;
}
}  // namespace terrace
