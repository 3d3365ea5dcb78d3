// Whether a test runs with all its seeds and rounds, as tools/check-long asks.
#pragma once

#include <cstdlib>

namespace terrace::testing {
inline bool is_long_run() {
  return std::getenv("TERRACE_LONG_RUN") != nullptr;
}
}  // namespace terrace::testing
