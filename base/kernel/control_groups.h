// The control groups whose limits apply to a process. Thread-safe.
#pragma once
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace terrace {

/// Returns the text of a file, empty if there is none.
using KernelFileReader = std::function<std::string(const std::string& path)>;
std::string read_kernel_file(const std::string& path);
/// The number at the start of `text`, after spaces.
std::optional<uint64_t> leading_number(std::string_view text);

struct ControlGroup {
  std::string directory;  // may not exist
  bool version1 = false;
};
/// The groups of a process and their parents: those of version 2, and those of `controller` in
/// version 1. `groups` is the text of its /proc/PID/cgroup.
std::vector<ControlGroup> control_groups(std::string_view groups, std::string_view controller);

/// The whole CPUs in the tightest quota of these groups, at least 1. nullopt if none has a quota.
std::optional<uint64_t> groups_cpu_quota(std::string_view groups, const KernelFileReader& read);
}  // namespace terrace
