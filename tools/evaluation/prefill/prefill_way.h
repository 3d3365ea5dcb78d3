// The ways to prefill a prompt that `terrace bench plan` and the demo compare.
#pragma once
#include <cstddef>
#include <cstdint>

namespace terrace {

/// How an engine gets the KV of a prompt.
enum class PrefillWay : uint8_t {
  compute_all,
  load_all,
  cut_short,    // planned, but the engine does not compute while it loads
  token_split,  // planned without layer inputs
  input_split,  // planned with layer inputs, and the engine does not compute other chunks meanwhile
  planned,      // the best of all
};
inline constexpr size_t kPrefillWays = 6;
}  // namespace terrace
