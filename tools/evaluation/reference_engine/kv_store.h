// Stores the engine's KV in a Terrace node through the SDK. A chunk has tokens_per_chunk tokens,
// and its sections are the K and V planes of each layer. Its bytes are scattered over the blocks of
// the pool, which is registered once. Thread-confined; other threads may use the client at the same
// time.
#pragma once
#include <cstdint>
#include <deque>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/identity.h"
#include "base/status.h"
#include "client/terrace.h"
#include "tools/evaluation/reference_engine/input_store.h"
#include "tools/evaluation/reference_engine/kv_pool.h"
#include "tools/evaluation/reference_engine/prefix_store.h"

namespace terrace {

struct KvStoreOptions {
  std::string namespace_name = "reference";
  Durability durability = Durability::nvme;
  std::chrono::milliseconds lookup_deadline{1'000};
  std::chrono::milliseconds load_deadline{5'000};
  std::chrono::milliseconds save_deadline{60'000};  // for one chunk, including its computation
};

class KvStore final : public PrefixStore {
 public:
  /// `client` and `pool` must outlive the store. kInvalidArgument: the pool does not match the
  /// fingerprint's geometry. Also returns the errors of open_namespace() (kFailedPrecondition: the
  /// namespace belongs to another model) and register_memory().
  static StatusOr<std::unique_ptr<KvStore>> open(Client* client, KvPool* pool,
                                                 const Fingerprint& fingerprint,
                                                 const KvStoreOptions& options);
  /// Cancels the operations in flight and waits for their end.
  ~KvStore() override;
  KvStore(const KvStore&) = delete;
  KvStore& operator=(const KvStore&) = delete;

  uint32_t begin_load(std::span<const uint32_t> tokens, uint32_t chunks_max,
                      const Sequence& sequence) override;
  void begin_planned_load(std::span<const uint32_t> tokens, uint32_t chunks_max,
                          const Sequence& sequence) override;
  PrefillStep next_step() override;
  void use_inputs(double tokens_per_s) override { input_speed_ = tokens_per_s; }
  uint32_t wait_inputs(uint32_t layer) override;
  Status wait_layer(uint32_t layer) override;
  LoadReport finish_load() override;

  void begin_save(std::span<const uint32_t> tokens, const Sequence& sequence) override;
  void begin_chunk(uint32_t chunk) override;
  void layer_computed(uint32_t chunk, uint32_t layer) override;
  SaveReport finish_save() override;

  /// Saves all full chunks of `tokens`, whose KV is in `sequence`, and waits for the result.
  SaveReport save(std::span<const uint32_t> tokens, const Sequence& sequence);

  /// Leaves out ways of planned loads, to compare them: as an engine that cannot compute while
  /// chunks are loaded, or that does not use layer inputs.
  void allow(bool token_split, bool inputs) {
    token_split_ = token_split;
    use_inputs_ = inputs;
  }
  NamespaceId namespace_id() const { return namespace_; }

 private:
  struct Load {  // a fetch of the chunks [first, first + count)
    OpId op{};
    uint32_t first = 0;
    uint32_t count = 0;
  };
  struct Save {
    OpId op{};
    uint32_t chunk = 0;
    uint32_t layers_ready = 0;
  };

  KvStore(Client* client, KvPool* pool, const Fingerprint& fingerprint, KvStoreOptions options);
  std::vector<PoolSegment> segments() const;
  uint32_t blocks_per_chunk() const;
  std::span<const uint32_t> block_ids(uint32_t chunk, const Sequence& sequence) const;
  StatusOr<uint32_t> match(std::span<const ChunkKey> keys);
  std::chrono::milliseconds lookup_deadline(uint64_t prompt_tokens) const;
  std::vector<KeyInfo> look_up(std::span<const ChunkKey> keys, std::chrono::milliseconds deadline);
  void fetch(std::span<const ChunkKey> keys, const Sequence& sequence);
  LoadReport finish_plan();
  StatusOr<Completion> end(OpId op, std::chrono::milliseconds deadline);
  void submit_save(uint32_t chunk);
  void end_oldest_save();

  Client* const client_;
  KvPool* const pool_;
  const Geometry geometry_;
  const KvStoreOptions options_;
  NamespaceId namespace_{};
  RegionId region_{};
  bool registered_ = false;
  std::vector<PoolSegment> segments_;  // of the registered pool

  std::unique_ptr<InputStore> inputs_;  // null: the pool has no planes for them
  double input_speed_ = 0;              // tokens per second
  bool token_split_ = true;
  bool use_inputs_ = true;

  std::vector<Load> loads_;
  std::unique_ptr<PlannedLoad> plan_;
  LeaseId lease_ = kNoLease;
  LoadReport load_report_;

  std::vector<ChunkKey> save_keys_;
  const Sequence* save_sequence_ = nullptr;
  std::deque<Save> saves_;  // in flight, oldest first; at most kSavesInFlightMax
  SaveReport save_report_;
};
}  // namespace terrace
