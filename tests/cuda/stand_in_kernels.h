// The kernels that the stand-in driver runs, compiled from their .cu files for the CPU.
#pragma once
#include <cstddef>
#include <functional>
#include <map>
#include <span>
#include <string>
#include <vector>

namespace terrace::stand_in {

/// Bytes that a launch moves. One side must be memory that the driver knows. A null side is the
/// engine's device memory.
struct Move {
  const void* to = nullptr;
  const void* from = nullptr;
  size_t bytes = 0;
};

/// A kernel with a copy of its arguments.
struct Launch {
  std::function<void()> thread;
  std::span<const std::byte> table{};  // must be pinned; empty: it has none
  /// From the table as it is now.
  std::function<std::vector<Move>()> moves{};
};

using Kernel = std::function<Launch(void** arguments)>;
const std::map<std::string, Kernel>& kernels_by_name();
}  // namespace terrace::stand_in
