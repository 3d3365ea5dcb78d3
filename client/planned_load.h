// Loads the stored KV of one prompt while the engine computes the rest, so that the first token is
// ready soonest, and never much later than without a cache.
//
//   auto load = PlannedLoad::start(client, {.ns = ns, .keys = keys, .found = found.keys, ...});
//   for (;;) {
//     const PrefillStep step = (*load)->next();
//     if (step.kind == PrefillStep::Kind::compute) {
//       compute_chunks(step.first, step.end);  // their KV, from the token ids
//     } else if (compute_from(step.first, **load)) {  // calls wait_layer() before each layer
//       break;
//     }
//   }
//   const PlannedLoadReport report = (*load)->finish();
//
// The engine computes from the front of the prompt, and the client loads from its back, until both
// meet. If the whole prefix loads much faster than the engine computes, the client loads it at
// once, layer by layer. Either way the plan follows the real speeds: if a node becomes slow, hangs
// or dies, the chunks that would be late become chunks to compute. client/plan/load_schedule.h has
// the rules.
//
// An engine that can compute K and V from layer inputs (kernels/recompute/layer_kv.h) names those
// that are stored. On a link of the right speed, the client then loads the inputs of the first
// chunks and the KV of the others, and the engine calls wait_inputs() before wait_layer().
//
// Every chunk is loaded or computed, never both: a chunk that next() returned is not being loaded,
// and its memory belongs to the engine. The KV of loaded chunks is complete and verified.
#pragma once
#include <chrono>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "client/terrace.h"

namespace terrace {

class Clock;  // base/clock.h

struct PlannedLoadRequest {
  NamespaceId ns{};
  /// The chunks that may be loaded, from the first token of the prompt on. An engine that needs the
  /// logits of the last token leaves out the chunk that contains it.
  std::span<const ChunkKey> keys{};
  std::span<const KeyInfo> found{};  // Completion::keys of a lookup of these keys
  LeaseId lease = kNoLease;          // of the lookup. The engine releases it after finish()
  std::span<const PoolSegment> pool{};
  /// The blocks of the pool for the chunks, first token to last; the same number for each chunk.
  std::span<const uint32_t> block_ids{};
  uint32_t chunk_tokens = 0;   // Geometry::tokens_per_chunk
  uint64_t prompt_tokens = 0;  // with those that no key covers; 0: the tokens of the keys
  /// How many chunks the engine computes in one step. next() returns at most so many.
  uint32_t step_chunks = 1;
  /// The engine can compute the first chunks while the following ones are loaded. Otherwise it
  /// waits for them, and the load may be cut short. With it, only short loads use `inputs`, because
  /// a node that fails wastes the whole of such a load.
  bool token_split = true;
  /// The engine calls wait_layer(). Otherwise next() waits until everything is loaded.
  bool by_layer = true;
  StoredInputs inputs{};                      // empty: the engine does not use them
  std::span<const PoolSegment> input_pool{};  // their planes. The blocks are those of the chunks
  std::chrono::milliseconds deadline{0};      // of each fetch; 0: the client's default
  const Clock* clock = nullptr;               // for tests; null: the system's monotonic clock
};

/// What the engine does next. The KV of all tokens before the step is ready, except as `rest` says.
struct PrefillStep {
  enum class Kind : uint8_t {
    /// Compute the KV of the chunks [first, end), then call next().
    compute,
    /// Compute all tokens from chunk `first` to the end of the prompt, then call finish(). Earlier
    /// chunks may still be arriving: in the first step of these tokens, call wait_layer() before
    /// the attention of each layer. All chunks are there when the last layer is.
    rest,
  };
  Kind kind = Kind::rest;
  uint32_t first = 0;
  uint32_t end = 0;  // of `compute`
};

struct PlannedLoadReport {
  LoadPlan plan;             // what was planned at the start
  uint32_t loaded = 0;       // chunks; the engine computed all others
  uint32_t from_inputs = 0;  // of the loaded ones, so many as layer inputs
  uint32_t given_up = 0;     // chunks whose load was started and then cancelled or failed
  uint64_t bytes = 0;        // delivered and verified
  uint64_t bytes_vain = 0;   // part of `bytes` that belongs to chunks that were computed
  std::chrono::nanoseconds elapsed{0};  // from start() to finish()
  /// How long computing all tokens would have taken. 0: unknown.
  std::chrono::nanoseconds compute_all{0};
  /// compute_all - elapsed: negative if the load made the prompt slower. 0: unknown.
  std::chrono::nanoseconds saved{0};
  Status status;  // the first error of a load
};

/// One thread at a time. The client must outlive it.
class PlannedLoad {
 public:
  /// Plans the load; the first next() starts it. kInvalidArgument: the numbers of keys, results,
  /// blocks and tokens do not match, or the namespace has raw objects. Errors of nodes are no
  /// errors here: the engine then computes.
  static StatusOr<std::unique_ptr<PlannedLoad>> start(Client* client,
                                                      const PlannedLoadRequest& request);
  /// Cancels what is still loading, and waits until the client does not access the memory any more.
  ~PlannedLoad();

  /// The engine has done the last step, or wait_layer() returned false. Returns what to do next.
  /// Takes microseconds, except when it cancels a load or, without by_layer, waits for one.
  PrefillStep next();
  /// After a step of kind `rest`: blocks until this layer is ready for all chunks before the step.
  /// Layers count as in Client::wait_layer(). False: some chunks come too late. The engine drops
  /// what it has computed of the step and calls next(), which says what to compute instead.
  bool wait_layer(uint32_t layer);
  /// Only for requests with `inputs`. Call it before the attention of each layer in every step, and
  /// before wait_layer(). Returns for how many chunks, from the first one on, the engine now
  /// computes K and V of this layer from the inputs in its pool. 0: for none. If inputs are
  /// missing, damaged or late, their chunks are loaded or computed as all others.
  uint32_t wait_inputs(uint32_t layer);
  /// Loads nothing more. next() then returns all chunks that have not arrived.
  void cancel();
  /// Call it when the last token of the prompt is computed. Afterwards the client does not access
  /// the memory any more. The plan tells the client how fast the engine computed, as
  /// Client::report_compute() does. Idempotent. To give up the prompt, destroy the plan instead.
  PlannedLoadReport finish();

 private:
  class Impl;
  explicit PlannedLoad(std::unique_ptr<Impl> impl);
  std::unique_ptr<Impl> impl_;
};
}  // namespace terrace
