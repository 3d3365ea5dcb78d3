// One rank of an engine: a paged KV cache with one prompt at scattered blocks, and the calls that
// the vLLM connector makes for it. Blocking; single-threaded.
#pragma once
#include <memory>
#include <string>
#include <vector>

#include "base/system/buffer.h"
#include "client/terrace.h"
#include "tools/evaluation/bench/host/free_copy_device.h"

namespace terrace {

struct RankShape {
  uint16_t layers = 0;
  uint16_t head_dim = 0;    // of one KV head in bf16
  uint32_t blocks = 0;      // of 16 tokens, in a prompt; whole runs
  uint32_t run_blocks = 1;  // 1: single blocks
  uint64_t plane_bytes() const { return uint64_t{head_dim} * 2 * 2 * 16; }
  uint64_t prompt_bytes() const { return plane_bytes() * layers * blocks; }
};

class EngineRank {
 public:
  /// The names of a prompt's blocks.
  using Prompt = std::vector<std::string>;

  /// Errors of Client::open() and of opening the namespace.
  Status open(ClientConfig config, const RankShape& shape, bool reads_views);
  const Client& client() const { return *client_; }
  Prompt new_prompt() const;

  /// In steps of 2,048 tokens, with two in flight. `real_bytes`: for compare().
  Status save(const Prompt& prompt, Durability durability, bool real_bytes);
  /// Returns the bytes by tier. Every block must arrive.
  StatusOr<std::array<uint64_t, kTierCount>> load(const Prompt& prompt);
  /// Loads with real copies. kDataLoss: a byte differs from what was saved.
  Status compare(const Prompt& prompt);
  /// One lookup with a part for each prompt, and the release of its lease. kNotFound: a miss.
  Status look_up(std::span<const Prompt> ranks);

 private:
  StatusOr<std::vector<ChunkKey>> keys_of(const Prompt& prompt) const;
  std::vector<ChunkRun> runs_of(std::span<const ChunkKey> keys) const;
  StatusOr<Completion> wait(const StatusOr<OpId>& op);

  RankShape shape_;
  AlignedBuffer cache_;
  std::vector<DeviceSegment> pool_;
  std::vector<uint32_t> block_ids_;
  std::shared_ptr<FreeCopyDevice> device_;
  std::unique_ptr<Client> client_;
  NamespaceId ns_{};
};
}  // namespace terrace
