// The engine's interface to a KV store. The store loads and saves the chunks of a token sequence
// layer by layer while the engine computes. Thread-confined.
//
// Errors of the store count as misses. The reports contain them, but they never fail an answer.
#pragma once
#include <array>
#include <chrono>
#include <cstdint>
#include <optional>
#include <span>

#include "base/chunk_key.h"
#include "base/status.h"
#include "client/planned_load.h"
#include "tools/evaluation/reference_engine/kv_pool.h"

namespace terrace {

struct LoadReport {
  uint32_t expected_chunks = 0;  // the result of begin_load()
  uint32_t chunks = 0;           // leading ones of these that are complete and verified
  uint64_t bytes = 0;
  std::array<uint64_t, kTierCount> tier_bytes{};
  std::chrono::nanoseconds lookup_elapsed{0};
  std::chrono::nanoseconds fetch_elapsed{0};
  Status status;                          // the first error
  std::optional<PlannedLoadReport> plan;  // of begin_planned_load(). `chunks` then need not lead
};

struct SaveReport {
  uint32_t chunks = 0;      // stored with the requested durability
  uint32_t duplicates = 0;  // of these, already stored before
  uint32_t failed = 0;
  uint64_t bytes = 0;   // copied to the store
  uint32_t inputs = 0;  // chunks whose layer inputs are stored too
  Status status;        // the first error
};

class PrefixStore {
 public:
  virtual ~PrefixStore() = default;

  /// Starts loading the longest stored prefix of `tokens`, at most `chunks_max` chunks, into
  /// `sequence`, which must exist until finish_load(). Returns the number of chunks that are being
  /// loaded.
  virtual uint32_t begin_load(std::span<const uint32_t> tokens, uint32_t chunks_max,
                              const Sequence& sequence) = 0;
  /// As begin_load(), but loads while the engine computes, as client/planned_load.h describes. The
  /// engine then calls next_step() until all is computed.
  virtual void begin_planned_load(std::span<const uint32_t> tokens, uint32_t chunks_max,
                                  const Sequence& sequence) = 0;
  /// What to compute next. Only after begin_planned_load(). After an error of wait_layer(), too.
  virtual PrefillStep next_step() = 0;
  /// The engine computes K and V of so many tokens per second from layer inputs. So a planned load
  /// may bring inputs in place of KV, if the store keeps them.
  virtual void use_inputs(double /*tokens_per_s*/) {}
  /// During a planned load, before the attention of each layer in every step. Returns for how many
  /// chunks, from the first one on, the engine now computes K and V of `layer` from the inputs in
  /// the sequence.
  virtual uint32_t wait_inputs(uint32_t /*layer*/) { return 0; }
  /// Blocks until `layer` is loaded for every chunk that can still succeed, but only for a limited
  /// time. Only finish_load() reports which chunks failed.
  virtual Status wait_layer(uint32_t layer) = 0;
  /// Ends the load. Afterwards the store does not write to the sequence any more.
  virtual LoadReport finish_load() = 0;

  /// Prepares to save chunks of `tokens` from `sequence`, which must exist until finish_save().
  virtual void begin_save(std::span<const uint32_t> tokens, const Sequence& sequence) = 0;
  /// The engine starts to compute `chunk`, a full one. It then calls layer_computed() for each
  /// layer in order, when the layer's KV is final.
  virtual void begin_chunk(uint32_t chunk) = 0;
  virtual void layer_computed(uint32_t chunk, uint32_t layer) = 0;
  /// Waits for all saves that were started, for a limited time.
  virtual SaveReport finish_save() = 0;
};
}  // namespace terrace
