// CPU affinity of threads and NUMA placement of memory. Linux only.
#pragma once
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace terrace {

inline constexpr uint32_t kCpusMax = 8192;  // CPU numbers are below this, which is Linux's limit

/// CPU lists in the kernel's form, e.g. "0-3,8". The result is sorted without duplicates; "" is an
/// empty list. kInvalidArgument names the part that does not parse.
StatusOr<std::vector<uint32_t>> parse_cpu_list(std::string_view text);
std::string format_cpu_list(std::span<const uint32_t> cpus);

/// Restricts the calling thread to these CPUs. kInvalidArgument if this process may use none of
/// them (no such CPU, or outside its cpuset); the message lists those that it may use.
Status pin_this_thread(std::span<const uint32_t> cpus);
/// The CPUs on which the calling thread may run.
std::vector<uint32_t> cpus_of_this_thread();
/// How many of these CPUs the process can keep busy: the quota of its control groups may allow
/// fewer. Empty: of those of the calling thread. Reads files of the kernel.
size_t count_cpus(std::span<const uint32_t> cpus);

/// The NUMA nodes that have one of `cpus`.
std::vector<uint32_t> numa_nodes_of(std::span<const uint32_t> cpus);
/// The NUMA node to which all of `cpus` belong. nullopt if they belong to several nodes, or if the
/// machine has only one node.
std::optional<uint32_t> numa_node_of(std::span<const uint32_t> cpus);
/// From now on, pages of `memory` are allocated on `node` when they are first touched, while it has
/// free memory. `memory` is a page-aligned shared mapping; the setting applies to all mappings of
/// the file. kUnavailable if the kernel refuses.
Status prefer_numa_node(std::span<std::byte> memory, uint32_t node);
}  // namespace terrace
