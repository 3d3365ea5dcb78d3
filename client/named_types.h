// The values of Client::lookup_named(), load_named() and save_named(). client/terrace.h includes
// this file.
//
// An engine names its blocks once, for all shards. The key of a block in a shard is
// Client::raw_key() of the block's name followed by the shard's suffix. The client derives only the
// keys that it needs, on its own threads, so the calls take these values over.
#pragma once
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "client/pool_types.h"

namespace terrace {

/// Names in one buffer.
class Names {
 public:
  void add(std::string_view name) { ends_.push_back(bytes_.append(name).size()); }
  size_t size() const { return ends_.size(); }
  std::string_view operator[](size_t i) const {
    const size_t begin = i == 0 ? 0 : ends_[i - 1];
    return std::string_view(bytes_).substr(begin, ends_[i] - begin);
  }

 private:
  std::string bytes_;
  std::vector<size_t> ends_;
};

/// Some heads of each block, which are stored as an object of their own.
struct NamedShard {
  NamespaceId ns{};
  std::string suffix{};
  std::vector<DeviceSegment> pool{};  // for a load or a save; as in BlockBatch
  // For a save in a coded namespace; as in Scores, with a key for each block:
  std::vector<float> scores{};
  uint32_t score_heads = 1, score_tokens = 1;
};

/// Consecutive blocks of a prompt in one KV cache group.
struct NamedPart {
  std::vector<NamedShard> shards{};
  Names names{};          // of each block
  uint32_t trailing = 0;  // as in GroupKeys
  uint32_t first = 0;     // the prompt's blocks before them; only with `trailing`
  /// Its first blocks, which the engine holds under its claims. The nodes count them as hits, and
  /// the client asks for no single blocks in place of their runs.
  uint32_t claimed = 0;
  /// Not 0: the part has windows or states, and the lookup asks only for the blocks that a hit may
  /// need. These include so many blocks before the end of the first part's stored prefix, and the
  /// last so many. Blocks that it has not asked for are kNotFound. Such parts need `trailing`, and
  /// come last. The first part must then have all blocks of its group, without `trailing`.
  uint32_t checkpoint_blocks = 0;
};

/// Blocks of one KV cache group, by the objects that hold them: runs and single blocks.
struct NamedBlocks {
  std::vector<NamedShard> shards{};
  Names names{};  // of each object. A run has the name of its last block
  /// Of each object: how many of the blocks are in this run; 0: it is a single block. A load may
  /// leave out the beginning of the first object, and the end of the last one.
  std::vector<uint32_t> run_blocks{};
  uint32_t skipped = 0;               // blocks at the beginning of the first object
  std::vector<uint32_t> block_ids{};  // of each block, in the pool of every shard
  /// The name of the block before the first one. The others are as in BlockBatch.
  std::optional<std::string> parent{};
  Retention retention{};
  PromptPlace place{};
  KvForm form = KvForm::exact;
  uint32_t exact_first = 0, exact_last = 0;
  std::optional<uint64_t> claim_stamp{};
};
}  // namespace terrace
