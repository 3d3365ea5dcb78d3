// Stores the inputs of the model's layers beside the chunks of KV, and finds them again. On a slow
// link the engine loads them in place of KV (client/planned_load.h). The pool must have planes for
// them. Inputs are optional: an error of a save leaves the chunk without them. Thread-confined.
#pragma once
#include <chrono>
#include <cstdint>
#include <span>
#include <vector>

#include "client/terrace.h"
#include "tools/evaluation/reference_engine/kv_pool.h"

namespace terrace {

class InputStore {
 public:
  /// `pool` is registered as `region`. Both it and `client` must outlive the store.
  InputStore(Client* client, NamespaceId ns, const KvPool& pool, RegionId region);

  /// Starts to save the inputs of a chunk. They must stay in `blocks` until finish_saves().
  void save(const ChunkKey& chunk, std::span<const uint32_t> blocks, Durability durability);
  /// Requests an early end of all saves.
  void cancel_saves();
  /// Waits for all saves. Returns how many chunks have their inputs stored now.
  uint32_t finish_saves();

  /// Looks for the inputs of these chunks. The result refers to this store until the next call.
  /// `tokens_per_s`: how fast the engine computes K and V from them.
  StoredInputs look_up(std::span<const ChunkKey> chunks, std::chrono::milliseconds deadline,
                       double tokens_per_s);
  /// The planes with the inputs, in the pool.
  std::span<const PoolSegment> segments() const { return segments_; }

 private:
  Client* const client_;
  const NamespaceId namespace_;
  const uint32_t token_bytes_;
  std::vector<PoolSegment> segments_;
  std::vector<OpId> saves_;  // in flight
  std::vector<ChunkKey> keys_;
  std::vector<KeyInfo> found_;
};
}  // namespace terrace
