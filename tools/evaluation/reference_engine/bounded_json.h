// Parses JSON from files that may be malicious, without exceptions and with a limited depth. The
// callers limit the length. Pure functions.
#pragma once
#include <nlohmann/json.hpp>
#include <string_view>

namespace terrace {

/// The depth that the files of a model need. Deeper values are dropped.
inline constexpr int kJsonDepthMax = 8;

/// Returns a discarded value, which has no type, if `text` is not JSON.
inline nlohmann::json parse_bounded_json(std::string_view text) {
  const auto keep = [](int depth, nlohmann::json::parse_event_t, nlohmann::json&) {
    return depth <= kJsonDepthMax;
  };
  return nlohmann::json::parse(text.begin(), text.end(), keep, /*allow_exceptions=*/false);
}
}  // namespace terrace
