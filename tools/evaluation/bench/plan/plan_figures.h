// What `terrace bench plan` has measured, and the targets that follow from it. Pure functions.
#pragma once
#include <array>
#include <cstdint>
#include <span>
#include <vector>

#include "tools/evaluation/bench/math.h"
#include "tools/evaluation/prefill/prefill_way.h"

namespace terrace {

/// One prompt over one link. Times are those to the first token, in seconds.
struct PlanCase {
  struct Round {
    /// By PrefillWay. 0: not measured, because a limited link always takes as long.
    std::array<double, kPrefillWays> seconds{};
    uint32_t loaded_tokens = 0;  // by the plan
  };
  double link = 0;
  uint32_t tokens = 0;
  uint32_t stored_tokens = 0;
  std::vector<Round> rounds;
  bool same_logits = true;  // of all ways in all rounds, bit by bit

  /// All but the tokens that the engine always computes.
  bool all_stored = false;

  /// The median of the rounds; 0: the sweep leaves this way out.
  double seconds(PrefillWay way) const;
  double loaded_tokens() const;
  /// The time of each round relative to the median of computing all.
  std::vector<double> relative(PrefillWay way) const;
};

struct PlanModel {
  uint64_t token_bytes = 0;  // of one token's KV
  uint32_t layers = 1;
};
/// `cases`: at least one.
std::vector<Target> plan_targets(std::span<const PlanCase> cases, const PlanModel& model);
}  // namespace terrace
