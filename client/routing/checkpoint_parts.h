// Which windows and states a lookup searches for, and what it has found of them. A hit needs them
// only at its end, which the prompt's first part decides. So the client derives no other keys of
// these parts. No I/O.
#pragma once
#include <span>
#include <vector>

#include "client/estimate_types.h"
#include "client/routing/search_part.h"

namespace terrace {

class CheckpointParts {
 public:
  /// Each of `parts` has checkpoints. There may be none.
  CheckpointParts(std::vector<SearchPart> parts, const RunGrid& grid);
  const std::vector<SearchPart>& parts() const { return parts_; }
  /// The engine needs no checkpoint of a shorter prefix.
  size_t first_token() const;

  /// The parts of a search for the checkpoints of a hit that ends in this run.
  std::vector<SearchPart> parts_for(size_t run);
  /// The same, for the next search. Empty: there are none, or an earlier search had them.
  std::vector<SearchPart> ask_for(size_t run);
  /// The result of that search, for each key. The keys of other parts may come first.
  void take(std::span<const KeyInfo> found);

  /// For each name, with the shards merged.
  const std::vector<KeyInfo>& infos() const { return infos_; }
  /// The checkpoints that a request with this hit loads, and those that it is about to store.
  std::vector<SearchPart> used(size_t hit_tokens) const;
  /// The first missing block of each checkpoint that this hit needs, as a part for each shard.
  std::vector<SearchPart> missing(size_t hit_tokens) const;
  /// As ChunkInfos::bytes_saved.
  uint64_t bytes_saved(size_t hit_tokens) const;

 private:
  /// The shards of one NamedPart.
  struct Group {
    size_t first_part = 0, end_part = 0;
    size_t first_info = 0;
  };
  SearchPart with_keys(size_t part, BlockRange blocks) const;
  ChunkKey key_at(size_t part, size_t block) const;

  /// The keys that a search had of one part.
  struct Derived {
    size_t first = 0;
    std::vector<ChunkKey> keys;
  };
  const std::vector<SearchPart> parts_;
  const RunGrid grid_;
  std::vector<Group> groups_;
  std::vector<std::vector<Derived>> derived_;  // by part
  std::vector<KeyInfo> infos_;
  std::vector<size_t> asked_runs_;
  std::vector<SearchPart> asked_;  // by the current search, for the last of those runs
};
}  // namespace terrace
