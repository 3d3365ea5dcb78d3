// One line of `terrace doctor`.
#pragma once
#include <cstdint>
#include <string>

namespace terrace {

enum class Verdict : uint8_t { ok, warn, fail };

struct Check {
  std::string name;
  Verdict verdict = Verdict::ok;
  std::string found;
  std::string advice;  // what the user should do; empty if nothing
};
}  // namespace terrace
