// Measures what the threads of a node and of this process's client spend, by their role.
#pragma once
#include <sys/types.h>

#include <array>
#include <string>
#include <vector>

#include "base/system/handle.h"

namespace terrace {

enum class ThreadRole : uint8_t { node_loop, index_writer, client_loop, pool, caller, io };
inline constexpr std::array kThreadRoleNames = {"node loop",   "index writer", "client loop",
                                                "client pool", "caller",       "all I/O threads"};
struct ThreadCost {
  double seconds = 0;       // of CPU time
  double instructions = 0;  // in user mode; kNotMeasured if the system does not count them
};
using RoleCosts = std::array<ThreadCost, kThreadRoleNames.size()>;

/// Counts from its construction, for the threads that exist then. The caller is the main thread.
class ThreadCosts {
 public:
  explicit ThreadCosts(pid_t node);
  RoleCosts read() const;

 private:
  struct Watched {
    ThreadRole role;
    std::string directory;  // in /proc
    Fd instructions;
    double seconds_before = 0;
  };
  void watch(pid_t process, ThreadRole main_role);

  std::vector<Watched> threads_;
};
}  // namespace terrace
