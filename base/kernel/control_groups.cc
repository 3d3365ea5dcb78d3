#include "base/kernel/control_groups.h"

#include <algorithm>
#include <charconv>
#include <fstream>
#include <sstream>

namespace terrace {
namespace {

bool lists_controller(std::string_view controllers, std::string_view wanted) {
  while (!controllers.empty()) {
    const size_t comma = std::min(controllers.find(','), controllers.size());
    if (controllers.substr(0, comma) == wanted) return true;
    controllers.remove_prefix(std::min(comma + 1, controllers.size()));
  }
  return false;
}

/// Rounded down, because the kernel stops all threads of a group that has used its quota.
std::optional<uint64_t> cpu_quota_of(const ControlGroup& group, const KernelFileReader& read) {
  // "QUOTA PERIOD". Without a limit the quota is "max", or -1 in version 1.
  const std::string text = group.version1 ? read(group.directory + "/cpu.cfs_quota_us") + " " +
                                                read(group.directory + "/cpu.cfs_period_us")
                                          : read(group.directory + "/cpu.max");
  const size_t space = text.find(' ');
  if (space == 0 || space == std::string::npos) return std::nullopt;
  const std::optional<uint64_t> quota = leading_number(text);
  const uint64_t period = leading_number(std::string_view(text).substr(space)).value_or(0);
  if (!quota || period == 0) return std::nullopt;
  return std::max<uint64_t>(*quota / period, 1);
}
}  // namespace

std::string read_kernel_file(const std::string& path) {
  std::ifstream file(path);
  std::ostringstream text;
  text << file.rdbuf();
  return text.str();
}

std::optional<uint64_t> leading_number(std::string_view text) {
  text.remove_prefix(std::min(text.find_first_not_of(' '), text.size()));
  uint64_t out = 0;
  const auto [end, failed] = std::from_chars(text.data(), text.data() + text.size(), out);
  if (failed != std::errc()) return std::nullopt;
  return out;
}

std::vector<ControlGroup> control_groups(std::string_view groups, std::string_view controller) {
  constexpr int kDepthMax = 64;
  std::vector<ControlGroup> found;
  while (!groups.empty()) {
    const size_t end = std::min(groups.find('\n'), groups.size());
    const std::string_view line = groups.substr(0, end);  // number:controllers:path
    groups.remove_prefix(std::min(end + 1, groups.size()));
    const size_t first = line.find(':');
    const size_t second = first == std::string_view::npos ? first : line.find(':', first + 1);
    if (second == std::string_view::npos) continue;
    const std::string_view controllers = line.substr(first + 1, second - first - 1);
    const bool version1 = !controllers.empty();
    if (version1 && !lists_controller(controllers, controller)) continue;
    std::string root = "/sys/fs/cgroup";
    if (version1) root.append("/").append(controller);
    // In a container, the path may be that of the host while the mounted root is the container's
    // own group. The files under the path do not exist then, and the root gives the limit.
    std::string path(line.substr(second + 1));
    while (!path.empty() && path.back() == '/') path.pop_back();
    for (int depth = 0; depth < kDepthMax; ++depth) {
      found.push_back({root + path, version1});
      if (path.empty()) break;
      const size_t slash = path.rfind('/');
      path.resize(slash == std::string::npos ? 0 : slash);
    }
  }
  return found;
}

std::optional<uint64_t> groups_cpu_quota(std::string_view groups, const KernelFileReader& read) {
  std::optional<uint64_t> tightest;
  for (const ControlGroup& group : control_groups(groups, "cpu")) {
    const std::optional<uint64_t> cpus = cpu_quota_of(group, read);
    if (cpus && (!tightest || *cpus < *tightest)) tightest = cpus;
  }
  return tightest;
}
}  // namespace terrace
