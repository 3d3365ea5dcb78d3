// Whether an inference engine has enough KV memory for its requests. Pure functions.
//
// A request holds its KV until it ends, and each iteration of the engine adds to it. If the
// requests that arrive need more memory over time than there is, the queue grows without limit,
// however fast the engine computes. The rate at which that begins is M / (b x E[g]): M tokens of
// memory, iterations of b seconds, and g token-iterations per request (arXiv 2605.04595, ICML
// 2026).
#pragma once
#include <cstdint>

namespace terrace {

struct EngineMemory {
  double tokens = 0;               // of KV that fit into the engine
  double iteration_s = 0.03;       // mean time of one iteration
  uint64_t prefill_tokens = 2048;  // that one iteration computes of a prompt
};

struct EngineRequest {
  uint64_t input_tokens = 0;
  uint64_t output_tokens = 0;
  uint64_t loaded_tokens = 0;  // of the input, from a cache: they need memory but no iterations
};

/// The tokens that the request holds, added up over its iterations.
double token_iterations(const EngineRequest& request, uint64_t prefill_tokens);

/// Requests per second that the memory of one engine can serve. `token_iterations`: their mean.
/// 0 for one that needs no memory, or for an engine without any.
double stable_requests_per_s(const EngineMemory& engine, double token_iterations);

/// Engines for `requests_per_s`, with a margin for the largest request, of `largest_tokens`. 0: the
/// request does not fit into any number of engines.
uint64_t engines_needed(const EngineMemory& engine, double token_iterations, double requests_per_s,
                        double largest_tokens);
}  // namespace terrace
