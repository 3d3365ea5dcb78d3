// The planned load of client/planned_load.h for a serving engine: it loads into a device's paged KV
// cache, as Client::load_blocks() does, and the engine goes on with other requests while it waits.
//
//   auto load = PlannedBlockLoad::start(client, {.blocks = batch, .found = found.keys, ...});
//   // Once in each step of the engine:
//   const BlockStep step = (*load)->poll();
//   if (step.kind == BlockStep::Kind::compute) compute_chunks(step.first, step.end);
//   if (step.kind == BlockStep::Kind::done) prefill_from(step.first);
//
// The engine computes from the front of the prompt while the client loads from its back. It also
// computes the chunks that are missing between stored ones, and those that would come too late.
//
// If the link is slow and layer inputs are stored, the client loads them in place of
// KV, and the engine computes K and V from them (KVPR, Findings of ACL 2025). The inputs of a chunk
// arrive whole, so a node that fails wastes no more than with KV.
#pragma once
#include <chrono>
#include <cstdint>
#include <memory>
#include <span>

#include "client/planned_load.h"

namespace terrace {

struct PlannedBlocksRequest {
  /// The chunks that may be loaded, from the first token of the prompt on.
  BlockBatch blocks{};
  std::span<const KeyInfo> found{};  // Completion::keys of a lookup of their keys
  uint32_t ready = 0;                // the engine has so many chunks; their blocks are not touched
  uint64_t prompt_tokens = 0;        // with those that no key covers; 0: the tokens of the keys
  /// The fewest chunks that the engine computes well at a time. poll() returns more to compute
  /// while the link needs no new load.
  uint32_t step_chunks = 1;
  /// The layer inputs of the same chunks, in a namespace of their own. Their pool may be a part of
  /// the chunks' own blocks. Without a pool, the engine does not use inputs.
  BlockBatch inputs{};
  std::span<const KeyInfo> inputs_found{};  // empty: none is stored
  double input_tokens_per_s = 0;            // K and V of all layers from their inputs
  DeviceOrder after{};                      // of each load; only a stream
  std::chrono::milliseconds deadline{0};    // of each load; 0: the client's default
  const Clock* clock = nullptr;             // for tests; null: the system's monotonic clock
  /// The same chunks in other KV cache groups or groups of heads. A chunk is loaded if it arrives
  /// in all groups, or as layer inputs. plan() needs their pools and block ids, and those of
  /// `blocks`.
  std::span<const BlockBatch> other_groups{};
  /// For a plan() without pools: the bytes of the other groups, in times those of `blocks`.
  double other_bytes = 0;
};

/// What is expected of a planned load.
struct BlockPlan {
  uint32_t end = 0;                         // no chunk from here on is worth loading
  std::chrono::nanoseconds time{0};         // until the prompt is computed, at most; 0: unknown
  std::chrono::nanoseconds compute_all{0};  // the same without any load; 0: unknown
};

/// What the engine does next. The KV of all chunks before `first` is ready, except for `project`.
struct BlockStep {
  enum class Kind : uint8_t {
    wait = 0,     // nothing: chunk `first` may still be arriving
    compute = 1,  // compute the KV of the chunks [first, end), which no load writes to
    project = 2,  // compute K and V of the chunks [first, end) from their layer inputs
    done = 3,     // nothing is loading. Compute the prompt from chunk `first` on
  };
  Kind kind = Kind::wait;
  uint32_t first = 0;
  uint32_t end = 0;
};

/// One thread at a time. The client must outlive it. Client::drain() returns none of its loads.
class PlannedBlockLoad {
 public:
  /// Only plans, so it needs neither pools nor block ids. Errors: those of Client::estimate().
  static StatusOr<BlockPlan> plan(Client* client, const PlannedBlocksRequest& request);
  /// Copies the description of the work. The first poll() starts it. kInvalidArgument: the numbers
  /// of keys, results and blocks do not match. Errors of nodes and of pools are no errors here: the
  /// engine then computes, and finish() reports them.
  static StatusOr<std::unique_ptr<PlannedBlockLoad>> start(Client* client,
                                                           const PlannedBlocksRequest& request);
  /// Cancels what is still loading, and waits until the device does not write to the pool any more.
  ~PlannedBlockLoad();

  /// The engine has done the last step. Returns the next one. Never waits for a node, but does wait
  /// for the device when it cancels a load.
  BlockStep poll();
  /// Whether the link is so slow that layer inputs pay, also if none is stored. An engine needs to
  /// store inputs only then.
  bool inputs_pay() const;
  /// Ends the load as the destructor does. `elapsed` ends here, and `saved` is unknown. Idempotent.
  PlannedLoadReport finish();

 private:
  class Impl;
  explicit PlannedBlockLoad(std::unique_ptr<Impl> impl);
  std::unique_ptr<Impl> impl_;
};
}  // namespace terrace
