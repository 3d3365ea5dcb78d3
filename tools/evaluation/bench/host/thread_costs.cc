#include "tools/evaluation/bench/host/thread_costs.h"

#include <linux/perf_event.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <optional>

#include "tools/evaluation/bench/math.h"

namespace terrace {
namespace {

template <class Value>
Value first_word_of(const std::string& path) {
  Value value{};
  std::ifstream(path) >> value;
  return value;
}

double cpu_seconds_in(const std::string& directory) {
  return first_word_of<double>(directory + "/schedstat") / 1e9;
}

std::optional<ThreadRole> role_by_name(const std::string& name) {
  if (name == "index-writer") return ThreadRole::index_writer;
  if (name == "terrace-loop") return ThreadRole::client_loop;
  if (name == "terrace-pool") return ThreadRole::pool;
  if (name == "terrace-io" || name.starts_with("iou-wrk")) return ThreadRole::io;
  return std::nullopt;
}

Fd count_instructions(pid_t thread) {
  perf_event_attr event{};
  event.size = sizeof(event);
  event.type = PERF_TYPE_HARDWARE;
  event.config = PERF_COUNT_HW_INSTRUCTIONS;
  event.exclude_kernel = event.exclude_hv = 1;
  return Fd(static_cast<int>(
      ::syscall(SYS_perf_event_open, &event, thread, -1, -1, PERF_FLAG_FD_CLOEXEC)));
}
}  // namespace

ThreadCosts::ThreadCosts(pid_t node) {
  watch(node, ThreadRole::node_loop);
  watch(::getpid(), ThreadRole::caller);
  for (Watched& each : threads_) each.seconds_before = cpu_seconds_in(each.directory);
}

void ThreadCosts::watch(pid_t process, ThreadRole main_role) {
  std::error_code ended;  // then the benchmark's calls fail
  for (const auto& entry :
       std::filesystem::directory_iterator("/proc/" + std::to_string(process) + "/task", ended)) {
    const std::string directory = entry.path();
    const auto thread = first_word_of<pid_t>(directory + "/stat");
    const std::optional<ThreadRole> role =
        thread == process ? main_role
                          : role_by_name(first_word_of<std::string>(directory + "/comm"));
    if (role) threads_.push_back({*role, directory, count_instructions(thread)});
  }
}

RoleCosts ThreadCosts::read() const {
  RoleCosts costs{};
  for (const Watched& each : threads_) {
    ThreadCost& cost = costs[static_cast<size_t>(each.role)];
    // The kernel ends its idle workers, and their time is then unknown.
    cost.seconds += std::max(0.0, cpu_seconds_in(each.directory) - each.seconds_before);
    uint64_t count = 0;
    const bool counted =
        each.instructions && ::read(each.instructions.get(), &count, sizeof(count)) > 0;
    cost.instructions += counted ? static_cast<double>(count) : kNotMeasured;
  }
  return costs;
}
}  // namespace terrace
