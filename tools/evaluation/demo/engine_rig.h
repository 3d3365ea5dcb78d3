// An engine that stores its KV in the node of the demo. Also restarts the node and damages its
// data. Blocking; single-threaded.
#pragma once
#include <functional>
#include <memory>

#include "client/terrace.h"
#include "tools/evaluation/reference_engine/engine.h"
#include "tools/evaluation/reference_engine/kv_store.h"
#include "tools/evaluation/scratch_node.h"

namespace terrace {

/// Passes all calls to `inner`, and calls `interrupt` when a load has started.
class InterruptedStore final : public PrefixStore {
 public:
  InterruptedStore(PrefixStore* inner, std::function<void()> interrupt)
      : inner_(inner), interrupt_(std::move(interrupt)) {}
  uint32_t begin_load(std::span<const uint32_t> tokens, uint32_t chunks_max,
                      const Sequence& sequence) override {
    const uint32_t chunks = inner_->begin_load(tokens, chunks_max, sequence);
    interrupt_();
    return chunks;
  }
  void begin_planned_load(std::span<const uint32_t> tokens, uint32_t chunks_max,
                          const Sequence& sequence) override {
    inner_->begin_planned_load(tokens, chunks_max, sequence);
    interrupt_();
  }
  PrefillStep next_step() override { return inner_->next_step(); }
  Status wait_layer(uint32_t layer) override { return inner_->wait_layer(layer); }
  LoadReport finish_load() override { return inner_->finish_load(); }
  void begin_save(std::span<const uint32_t> tokens, const Sequence& sequence) override {
    inner_->begin_save(tokens, sequence);
  }
  void begin_chunk(uint32_t chunk) override { inner_->begin_chunk(chunk); }
  void layer_computed(uint32_t chunk, uint32_t layer) override {
    inner_->layer_computed(chunk, layer);
  }
  SaveReport finish_save() override { return inner_->finish_save(); }

 private:
  PrefixStore* const inner_;
  const std::function<void()> interrupt_;
};

/// The order of the members matters: they are destroyed from last to first.
class EngineRig {
 public:
  static constexpr uint32_t kChunkTokens = 256;

  explicit EngineRig(ScratchNode* node) : node_(node) {}
  /// Starts the node, and an engine for documents of at most `document_tokens`.
  Status start(LoadedModel model, uint32_t document_tokens);
  Engine& engine() { return *engine_; }
  PrefixStore& store() { return *store_; }

  /// Kills the node if it runs, and starts it again with the same data and port. From then on it
  /// does not promote chunks to DRAM, so that hits come from NVMe.
  Status restart_node() { return node_->start(); }
  /// Waits until the node serves the first chunk of `prompt` from NVMe to a new client.
  /// kDeadlineExceeded after 30 s.
  Status wait_for_nvme(std::span<const uint32_t> prompt);
  /// Waits until the engine's own client is connected again. kDeadlineExceeded after 30 s.
  Status wait_for_session(std::span<const uint32_t> prompt);
  /// Flips one bit in the middle of chunk `chunk` of `prompt` in the data file. The node must not
  /// run. kNotFound: the durable index has no such chunk.
  Status flip_bit(std::span<const uint32_t> prompt, uint32_t chunk);

 private:
  ScratchNode* const node_;
  const SystemClock clock_{};
  std::unique_ptr<Engine> engine_;  // before the client, which uses the engine's pool
  std::unique_ptr<Client> client_;
  std::unique_ptr<KvStore> store_;
};
}  // namespace terrace
