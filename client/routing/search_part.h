// The keys that a search looks for in one namespace. Values only.
#pragma once
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "client/named_types.h"
#include "client/session/namespaces.h"

namespace terrace {

/// What the keys of one shard of a NamedPart are made of.
struct KeyNames {
  std::shared_ptr<const NamespaceInfo> ns;
  std::string tenant;
  std::shared_ptr<const Names> names;  // all shards share them
  size_t longest_name = 0;             // in bytes
  std::string suffix;                  // with any of the names, it is no longer than a raw key

  ChunkKey key(size_t index) const;
};

struct SearchPart {
  NamespaceId ns{};
  std::vector<ChunkKey> keys;
  uint32_t trailing = 0;
  uint32_t block_tokens = 0;  // 0: its objects belong to no prompt
  uint64_t whole_bytes = 0;   // in a coded namespace: a smaller object is a hot part
  bool cold = false;          // the cold parts of the part before it, on the same nodes
  bool tail = false;          // its keys come behind the last run of the prompt
  bool repeated = false;      // an earlier search of the lookup had its keys too
  /// Where its chunks may be stored as runs. Only prompt_runs.h reads it.
  OpenedNamespaces::Listed runs{};
  /// The prompt's chunk behind `keys`. By it the nodes tell a shared prefix from a conversation.
  std::optional<ChunkKey> next{};
  uint32_t first = 0;  // the prompt's blocks before `keys`
  /// For prompt_runs.h. If it is set, `keys` are zero until a search needs them.
  std::optional<KeyNames> named{};
  bool further_shard = false;  // it has the same blocks as the part before
  size_t claimed = 0;          // as in NamedPart; at most all its keys
  /// As in NamedPart. If it is set, checkpoint_parts.h chooses the `keys` of each search.
  uint32_t checkpoint_blocks = 0;

  bool has_checkpoints() const { return checkpoint_blocks > 0; }
  bool has_blocks() const { return !keys.empty() || has_checkpoints(); }
  /// The same namespace and position, for other keys. It has no names and no runs.
  SearchPart without_keys() const;
  /// The number of its keys that cover as many tokens as `blocks` keys of `lead`.
  size_t keys_for(const SearchPart& lead, size_t blocks) const;
};

size_t count_keys(std::span<const SearchPart> parts);
/// The first parts of a search: all but those with checkpoints, and the repeated ones.
std::span<const SearchPart> chunk_parts(std::span<const SearchPart> parts);

/// Indices of a part's names.
struct BlockRange {
  size_t first = 0, end = 0;
  size_t size() const { return end - first; }
};

/// The runs of a prompt's first part. If it has no namespace of runs, each chunk counts as one.
struct RunGrid {
  size_t runs = 0;  // whole ones
  size_t run_tokens = 0;
  size_t block_tokens = 0;

  /// The blocks of a named part that decide a hit which ends in this run, or at its beginning.
  /// These are the run's single chunks, or the windows and states of such a hit. Run number `runs`
  /// is the rest of the prompt.
  BlockRange blocks_for(const SearchPart& part, size_t run) const;
};

/// For a part with checkpoints: those of hits that end after `first` to `last` tokens.
BlockRange checkpoints_between(const SearchPart& part, size_t first, size_t last);
}  // namespace terrace
