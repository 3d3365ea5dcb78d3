// Checks that all submitting calls make. Pure.
#pragma once
#include <string>

#include "base/status.h"

namespace terrace {

inline Status bad_request(const std::string& what) {
  return error(StatusCode::kInvalidArgument, what);
}

inline Status check_count(const char* what, size_t count, size_t max) {
  if (count >= 1 && count <= max) return ok_status();
  return bad_request(std::string(what) + ": " + std::to_string(count) + "; 1 to " +
                     std::to_string(max));
}
}  // namespace terrace
