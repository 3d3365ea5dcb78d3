// The answers of the engine in the demo, and their output.
#pragma once
#include <array>
#include <cstdint>
#include <string>
#include <vector>

#include "base/chunk_key.h"
#include "base/clock.h"
#include "tools/cli/output.h"

namespace terrace {

/// The result of one question, asked cold (without stored KV) and warm (with KV from the node).
struct Asked {
  std::string document;
  std::string question;
  uint32_t prompt_tokens = 0;
  std::array<uint32_t, kTierCount> hit_tokens{};  // by the tier that they were loaded from
  Nanos cold{0};                                  // time to the first token, median
  Nanos warm{0};
  uint64_t bytes = 0;  // loaded and verified
  bool bit_identical = false;

  uint32_t hits() const {
    uint32_t all = 0;
    for (const uint32_t tokens : hit_tokens) all += tokens;
    return all;
  }
};

/// A table with a row for each question.
std::string to_text(const std::vector<Asked>& all);
Json json_of(const std::vector<Asked>& all);
}  // namespace terrace
