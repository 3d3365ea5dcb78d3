// The time that a hit saves: the computation time minus the loading time. Pure functions.
#pragma once
#include <array>

#include "base/chunk_key.h"

namespace terrace {

/// The model of a dense decoder. The cost of a token is a constant for the weights plus the
/// attention to all tokens before it, which grows linearly.
struct SavingModel {
  double prefill_tokens_per_s = 10'000;   // at the beginning of a prompt
  double position_scale_tokens = 32'768;  // here a token costs twice as much
  double kv_bytes_per_token = 131'072;
  std::array<double, kTierCount> bytes_per_s = {50e9, 10e9, 2e9, 1e9};  // loading speed, by tier

  /// Seconds to compute `tokens` tokens that start at `position`.
  double recompute_s(double position, double tokens) const {
    const double middle = position + tokens / 2;
    return tokens * (1 + middle / position_scale_tokens) / prefill_tokens_per_s;
  }
  /// Seconds that are saved if they are loaded from `tier` instead; below 0 if computing is faster.
  double saved_s(double position, double tokens, Tier tier) const {
    const double load = tokens * kv_bytes_per_token / bytes_per_s[static_cast<size_t>(tier)];
    return recompute_s(position, tokens) - load;
  }
};
}  // namespace terrace
