#include "tools/evaluation/sim/engine_memory.h"

#include <algorithm>
#include <cmath>

namespace terrace {

double token_iterations(const EngineRequest& request, uint64_t prefill_tokens) {
  const auto input = static_cast<double>(request.input_tokens);
  const auto output = static_cast<double>(request.output_tokens);
  const auto step = static_cast<double>(std::max<uint64_t>(prefill_tokens, 1));
  const double loaded = std::min(static_cast<double>(request.loaded_tokens), input);
  // All iterations of the prompt but the last one hold loaded + i x step tokens.
  const double whole = std::max(std::ceil((input - loaded) / step) - 1, 0.0);
  const double prompt = whole * loaded + step * whole * (whole + 1) / 2 + input;
  return prompt + output * input + output * (output + 1) / 2;
}

double stable_requests_per_s(const EngineMemory& engine, double token_iterations) {
  const double needed = engine.iteration_s * token_iterations;
  return needed > 0 ? engine.tokens / needed : 0;
}

uint64_t engines_needed(const EngineMemory& engine, double token_iterations, double requests_per_s,
                        double largest_tokens) {
  if (!(largest_tokens < engine.tokens)) return 0;
  const double usable =
      stable_requests_per_s(engine, token_iterations) * (1 - largest_tokens / engine.tokens);
  return usable > 0 ? static_cast<uint64_t>(std::max(std::ceil(requests_per_s / usable), 1.0)) : 1;
}
}  // namespace terrace
