// Decides what an engine loads and what it computes, so that the first token is ready soonest. Pure
// functions: rates, geometry, and where the chunks are go in, the expected time of each way comes
// out. All splits are between chunks, because a chunk is loaded whole.
//
// Where the formulas come from:
// - Loading takes q + n / b (ServerlessLLM, OSDI 2024): the delay of the tier plus bytes by rate.
//   Nodes deliver at the same time; the tiers of one node deliver one after the other.
// - Compute all against load all is the criterion of Mooncake (FAST 2025), with measured prefill
//   times in place of its count of operations.
// - The token split is ours: it ends where computing the front and loading the back take equally
//   long. The front needs only token ids, and attention is causal, so the result is exact.
// - The split by layer inputs is KVPR (Findings of ACL 2025). For one layer at a time, as for an
//   engine that is not `by_layer`, it is the paper's row-by-row schedule:
//   inputs / b + max(operations / speed, KV / b). For many layers it is its column-by-column one.
//   With grouped-query attention K and V are narrower than the layer's input. The bytes then decide
//   whether the split can pay at all: with two query heads for each KV head or more it cannot.
#pragma once
#include <array>
#include <cstdint>
#include <limits>
#include <optional>
#include <span>
#include <string>

#include "base/chunk_key.h"
#include "base/geometry.h"
#include "client/plan/prefill_time.h"
#include "client/types.h"

namespace terrace {

/// How a tier of one node delivers. Zero or no number: it delivers nothing.
struct LoadRate {
  double bytes_per_s = 0;
  double delay_s = 0;  // until the first byte
};
using NodeLoadRates = std::array<LoadRate, kTierCount>;

struct ChunkShape {
  uint32_t tokens = 0;
  uint64_t bytes = 0;
  uint32_t layers = 1;
};
ChunkShape chunk_shape_of(const Geometry& geometry);

/// Where a chunk is. Chunks of another size than the geometry says count as not stored.
struct ChunkPlace {
  bool stored = false;
  Tier tier = Tier::dram;
  uint32_t node = 0;
  uint64_t bytes = 0;
};

/// The stored inputs of the layers, from which an engine can compute K and V.
struct LayerInputs {
  double bytes_per_token = 0;    // of all layers
  double seconds_per_token = 0;  // to compute K and V of all layers
};
/// `hidden`: elements of a layer's input, in the type of its KV. `flops_per_s`: measured on
/// matrices of this size.
LayerInputs layer_inputs_of(const Geometry& geometry, uint32_t hidden, double flops_per_s);

struct PlanRequest {
  ChunkShape shape;
  std::span<const ChunkPlace> chunks;  // of the prompt, from its first token on
  std::span<const NodeLoadRates> rates;
  const PrefillTime* prefill = nullptr;
  std::optional<LayerInputs> inputs{};
  /// Where the inputs are, by chunk. Empty: of every chunk, beside its KV.
  std::span<const ChunkPlace> input_chunks{};
  uint64_t prompt_tokens = 0;  // with those that no chunk has
  double load_deadline_s = std::numeric_limits<double>::infinity();
  bool by_layer = false;     // the engine runs each layer as soon as its KV has arrived
  bool token_split = false;  // the engine can compute the front while the rest is loaded
  uint32_t step_chunks = 0;  // that the engine computes at a time; 0: all
};

/// One way to get the KV of the prompt: load the chunks [first, end) and compute all other tokens,
/// those before `first` during the load.
struct PlanOption {
  double seconds = std::numeric_limits<double>::infinity();  // infinity: not possible
  uint32_t first = 0;
  uint32_t end = 0;
  uint32_t from_inputs = 0;  // input_split: of the chunks, so many are computed from layer inputs
};

struct PlanOptions {
  std::array<PlanOption, kPlanKinds> by_kind;
  PlanKind best = PlanKind::compute_all;
  uint32_t stored = 0;  // chunks in the longest prefix that can be loaded
  const PlanOption& operator[](PlanKind kind) const { return by_kind[static_cast<size_t>(kind)]; }
};

/// Chooses the fastest way, or a simpler one that is as fast within 0.5 %.
PlanOptions plan(const PlanRequest& request);
/// A sentence for people: what the plan does, and why it is the best, slower, or not possible.
std::string explain(const PlanRequest& request, const PlanOptions& options, PlanKind kind);

/// How long loading these chunks takes if nothing else is loaded. Skips those that are not stored.
double load_seconds(const ChunkShape& shape, std::span<const ChunkPlace> chunks,
                    std::span<const NodeLoadRates> rates);
}  // namespace terrace
