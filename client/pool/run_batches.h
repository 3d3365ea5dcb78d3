// Resolves batches with runs to batches of stored chunks. In the later stages a run is one chunk of
// the namespace of runs. No I/O.
#pragma once
#include <memory>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "client/pool/block_map.h"

namespace terrace {

/// A load or a save, as the caller has described it.
struct BlockTransfer {
  std::span<const BlockBatch> batches;
  BlockOptions options;
  /// None, or for each batch: it has the same blocks as the one before, and shares their codes.
  std::vector<bool> further_shards{};
  std::optional<OpId> op{};  // if the operation has begun already
  bool is_further_shard(size_t batch) const {
    return batch < further_shards.size() && further_shards[batch];
  }
};

/// Which of the caller's keys each stored chunk has. Both count through all batches.
class KeysOfChunks {
 public:
  void add(uint32_t keys) { ranges_.push_back({std::exchange(end_, end_ + keys), keys}); }
  /// The next chunks have the last so many keys again.
  void repeat(uint32_t keys) { end_ -= keys; }
  uint32_t count(size_t chunk) const { return ranges_[chunk].count; }
  std::vector<uint32_t> keys(size_t chunk) const;
  /// Takes a code for each chunk, and returns one for each key: the first error of its chunks.
  std::vector<StatusCode> key_codes(std::span<const StatusCode> codes) const;

 private:
  struct Range {
    uint32_t first = 0, count = 0;
  };
  std::vector<Range> ranges_;
  uint32_t end_ = 0;
};

class RunBatches {
 public:
  enum class Use : uint8_t { load, save };
  /// The result points into the batches. kInvalidArgument: runs without Client::open_runs(), runs
  /// that overlap or have none of the keys, or a save of a part of a run.
  static StatusOr<RunBatches> resolve(const OpenedNamespaces& namespaces,
                                      const BlockTransfer& transfer, Use use);
  /// Without BlockBatch::runs. The blocks that a load leaves out are BlockMap::kSkipped.
  std::span<const BlockBatch> batches() const { return batches_; }
  const KeysOfChunks& keys() const { return keys_; }

 private:
  /// What a batch of runs points to.
  struct Values {
    std::vector<ChunkKey> keys;
    std::vector<uint32_t> block_ids;
    std::vector<std::string_view> raw_keys;
    std::vector<uint64_t> recompute_us;
    std::vector<PromptPosition> positions;
    std::vector<float> scores;
  };
  void add_single(const BlockBatch& batch);
  void add_runs(BlockBatch batch, const OpenedNamespaces::Listed& ns,
                std::span<const ChunkRun> runs, Use use);

  std::vector<BlockBatch> batches_;
  std::vector<std::unique_ptr<Values>> values_;
  KeysOfChunks keys_;
};

/// The keys [first, end) of a batch, without its runs. Its lists must fit its keys.
BlockBatch part_of(const BlockBatch& batch, size_t first, size_t end);
}  // namespace terrace
