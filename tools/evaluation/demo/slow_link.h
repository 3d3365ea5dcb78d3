// A question over a link that is as slow as the engine: loading alone and computing alone take
// equally long, and both together take less.
#pragma once
#include <span>
#include <string>

#include "base/clock.h"
#include "base/status.h"
#include "tools/evaluation/reference_engine/loaded_model.h"

namespace terrace {

/// Median times to the first token.
struct SlowLinkTimes {
  Nanos computed{0};
  Nanos loaded{0};
  Nanos planned{0};  // the engine computes while the node delivers
  uint32_t loaded_tokens = 0;
  bool same_logits = false;
};

/// Starts a node of its own in `directory`, stores the prompt's KV there, and answers in the three
/// ways, `rounds` times each. Blocking.
StatusOr<SlowLinkTimes> ask_over_slow_link(LoadedModel model, std::span<const uint32_t> prompt,
                                           uint32_t rounds, const std::string& directory);
}  // namespace terrace
