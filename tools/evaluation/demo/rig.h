// The test bed of the demo: a node, and an engine that stores its KV there. Also kills the node,
// restarts it and damages its data. Blocking; single-threaded.
#pragma once
#include <memory>
#include <string>
#include <vector>

#include "client/terrace.h"
#include "tools/cli/command.h"
#include "tools/evaluation/local_node.h"
#include "tools/evaluation/reference_engine/engine.h"
#include "tools/evaluation/reference_engine/kv_store.h"
#include "tools/evaluation/temporary_directory.h"

namespace terrace {

struct DemoOptions {
  std::string docs;   // empty: the checkout's docs
  std::string model;  // empty: the built-in model
  uint32_t documents = 4;
  uint32_t document_tokens = 1536;  // most tokens per document
  uint32_t rounds = 3;              // per question, cold and warm; the medians are reported
  uint32_t tokens_per_chunk = 256;
  std::string directory = "/var/tmp";  // where the node's files go
  bool slow_link = true;               // ask one question over a slow link, too
};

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
class DemoRig {
 public:
  static StatusOr<std::unique_ptr<DemoRig>> start(const DemoOptions& options);

  Engine& engine() { return *engine_; }
  PrefixStore& store() { return *store_; }
  const std::string& endpoint() const { return endpoint_; }
  std::vector<uint32_t> encode(const std::string& text) const {
    return engine_->tokenizer().encode(text);
  }

  /// Sends SIGKILL and waits until the node has ended.
  void kill_node() { node_.kill(); }
  Status stop_node() { return node_.stop(); }
  /// Starts the node again with the same data and port. From then on it does not promote chunks to
  /// DRAM, so that hits come from NVMe.
  Status restart_node();
  /// Waits until the node serves the first chunk of `prompt` from NVMe to a new client.
  /// kDeadlineExceeded after `timeout`.
  Status wait_for_nvme(std::span<const uint32_t> prompt, milliseconds timeout);
  /// Waits until the engine's own client is connected again. kDeadlineExceeded after `timeout`.
  Status wait_for_session(std::span<const uint32_t> prompt, milliseconds timeout);
  /// Flips one bit in the middle of chunk `chunk` of `prompt` in the data file. The node must not
  /// run. kNotFound: the durable index has no such chunk.
  Status flip_bit(std::span<const uint32_t> prompt, uint32_t chunk);
  /// The node's counter `name`. kNotFound: there is no such counter.
  StatusOr<uint64_t> counter(const std::string& name) const;

 private:
  explicit DemoRig(TemporaryDirectory directory) : directory_(std::move(directory)) {}
  Status launch();
  Status open_engine(const DemoOptions& options);

  TemporaryDirectory directory_;
  LocalNodeOptions node_options_;
  LocalNode node_;
  std::string endpoint_;
  const SystemClock clock_;
  std::unique_ptr<Engine> engine_;  // before the client, which uses the engine's pool
  std::unique_ptr<Client> client_;
  std::unique_ptr<KvStore> store_;
};
}  // namespace terrace
