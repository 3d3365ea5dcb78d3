// Derives the keys of named blocks, and makes a batch for each shard. No I/O.
#pragma once
#include <deque>
#include <span>
#include <string>
#include <vector>

#include "client/named_types.h"
#include "client/session/namespaces.h"

namespace terrace {

class NamedBatches {
 public:
  /// kInvalidArgument: a batch has no shard, or its objects do not add up to its blocks.
  static Status check(std::span<const NamedBlocks> named);

  /// After check(). The batches point into `named`. Errors of NamespaceInfo::raw_key(), and
  /// kInvalidArgument: a namespace is not open.
  Status add(const OpenedNamespaces& namespaces, std::string_view tenant, const NamedBlocks& named);
  std::span<const BlockBatch> batches() const { return batches_; }
  /// For each batch, whether it has the same blocks as the one before.
  const std::vector<bool>& further_shards() const { return further_shards_; }

 private:
  /// What a batch points to.
  struct Values {
    std::vector<std::string> names;  // by object
    // By block. Those of a run have its key and its name.
    std::vector<ChunkKey> keys;
    std::vector<std::string_view> raw_keys;
    std::vector<ChunkRun> runs;
  };
  std::deque<Values> values_;
  std::deque<std::vector<PromptPosition>> positions_;  // shared by the shards
  std::vector<BlockBatch> batches_;
  std::vector<bool> further_shards_;
};
}  // namespace terrace
