// Decides whether a trial has hit in Terrace, or else why not. Pure.
#pragma once
#include <cstdint>
#include <string>
#include <vector>

#include "tools/cli/try/trial.h"

namespace terrace {

struct TrialCause {
  std::string name;  // for scripts
  std::string message;
};

struct TrialFinding {
  int64_t hit_tokens = 0;          // from Terrace; a lower bound if other requests ran meanwhile
  std::vector<std::string> tiers;  // empty: unknown
  TrialCause cause;                // only without a hit
  bool answers_equal = false;
  /// The second answer equals that after a hit in the engine's own cache, which rounds alike.
  bool equals_own_hit = false;

  bool ok() const { return hit_tokens > 0 && (answers_equal || equals_own_hit); }
};

TrialFinding finding_of(const TrialRecord& record);
/// Whether most of the prompt's KV came from the engine's own cache, and none from elsewhere.
bool is_own_hit(const EngineAnswer& answer);
}  // namespace terrace
