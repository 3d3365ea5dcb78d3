// The values of Client::estimate(), and the result of a lookup from which it starts. client/types.h
// includes this file.
#pragma once
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/chunk_key.h"
#include "base/node_id.h"
#include "base/status.h"

namespace terrace {

/// The result of a lookup for one key.
struct KeyInfo {
  StatusCode code = StatusCode::kNotFound;  // kOk, kNotFound, or why the lookup failed
  TierMask tiers = 0;
  uint32_t sections = 0;  // 0 if only the shared tier has it and its node has not read it yet
  uint64_t bytes = 0;     // logical size
  uint32_t load_us = 0;   // the node's estimate of the time to the first byte, including queueing
  /// The object's version. If another object replaces it under the same key, the version changes.
  /// It also changes when a node loads an object that only the shared tier has.
  uint64_t generation = 0;
};

/// The ways to get the KV of a prompt whose chunks are partly stored, simple ones first.
enum class PlanKind : uint8_t {
  load_all = 0,     // load the stored prefix, then compute the rest
  compute_all = 1,  // load nothing
  cut_short = 2,    // load only the first chunks of the stored prefix, then compute the rest
  token_split = 3,  // compute the first chunks while the following ones are loaded
  /// Compute K and V of the first chunks from stored layer inputs while the others are loaded.
  /// Client::estimate() considers it if it knows of such inputs (EstimateOptions::inputs).
  input_split = 4,
};
inline constexpr size_t kPlanKinds = 5;

/// Fetch the chunks [first, end) and compute all other tokens.
struct LoadPlan {
  PlanKind kind = PlanKind::compute_all;
  uint32_t first = 0;  // above 0 only for token_split: compute the chunks before it meanwhile
  uint32_t end = 0;
  /// Until the last token of the prompt is computed. nanoseconds::max(): the plan is not possible.
  std::chrono::nanoseconds time{0};
  std::string reason;  // a sentence for people
  /// input_split: of the chunks [first, end), compute K and V of this many from their layer inputs.
  uint32_t from_inputs = 0;
};

/// The layer inputs that are stored of a prompt, and how fast the engine turns them into KV.
struct StoredInputs {
  std::span<const ChunkKey> keys{};  // Client::layer_input_keys() of the prompt's chunks
  std::span<const KeyInfo> found{};  // what lookup() returned for them
  double tokens_per_s = 0;           // measured: K and V of all layers
};

struct EstimateOptions {
  uint64_t prompt_tokens = 0;  // with those that no key covers; 0: the tokens of the keys
  /// Consider no load that takes longer; 0: the client's default deadline.
  std::chrono::milliseconds deadline{0};
  /// The engine runs each layer as soon as its KV is there, with Client::wait_layer(). False: it
  /// computes when everything is loaded.
  bool by_layer = false;
  /// The engine can compute the first chunks while the following ones are loaded.
  bool token_split = false;
  StoredInputs inputs{};  // for PlanKind::input_split; empty: the engine does not use them
  /// With `by_layer`: how many chunks the engine computes in one step (chunked prefill). Only its
  /// first step overlaps the load. 0: it computes all other tokens in one step.
  uint32_t step_chunks = 0;
  /// The bytes that other KV cache groups add to each load, as a multiple of those of the keys.
  double other_bytes = 0;
  /// From the lookup, if another client made it. It says which nodes' rates apply.
  PromptPlace place{};
};

/// Consecutive chunks in the same tier, or consecutive chunks that cannot be loaded.
struct RangeEstimate {
  uint32_t first = 0;  // index of the key
  uint32_t count = 0;
  bool loadable = false;
  Tier tier = Tier::dram;                    // the fastest one, if loadable
  uint64_t bytes = 0;                        // to load
  std::chrono::nanoseconds load_time{0};     // of this range alone
  std::chrono::nanoseconds compute_time{0};  // after the KV of all tokens before it; 0: unknown
  float load_confidence = 0;                 // 0: nothing measured, an optimistic guess; below 1
  float compute_confidence = 0;              // the same; 0: Client::report_compute() was not called
};

/// How long the engine takes to compute the first `tokens` tokens of a prompt.
struct ComputeTime {
  uint64_t tokens = 0;
  std::chrono::nanoseconds time{0};
};

struct Estimate {
  std::vector<RangeEstimate> ranges;
  /// Of the whole prompt, its half, and so on. Empty: Client::report_compute() was not called.
  std::vector<ComputeTime> compute_times;
  LoadPlan plan;                 // the fastest
  std::vector<LoadPlan> others;  // why each other kind is slower or not possible
};
}  // namespace terrace
