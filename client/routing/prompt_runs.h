// Which objects a lookup searches for the chunks of a prompt, and what it has found of each chunk.
// No I/O.
//
// The first search has the prompt as engines store it: its runs, and its tail as single chunks. The
// second has the single chunks of missing runs, but of only one behind the last stored run. That is
// where an earlier turn has ended. If that one is complete, a third search has all later chunks.
#pragma once
#include <optional>
#include <span>
#include <vector>

#include "client/estimate_types.h"
#include "client/routing/search_part.h"

namespace terrace {

class PromptRuns {
 public:
  /// `parts` have chunks, and no cold parts. Run i has the same tokens in all of them.
  explicit PromptRuns(std::vector<SearchPart> parts);
  const std::vector<SearchPart>& parts() const { return parts_; }
  RunGrid grid() const;
  /// Derives the key if that is still to do. Nullopt: the part has fewer keys.
  std::optional<ChunkKey> key_at(size_t part, size_t index);

  /// The parts of the next search. Empty: the lookup is over.
  std::vector<SearchPart> next_search();
  /// If that search is the second one, and has the chunks of one run only: that run.
  std::optional<size_t> only_run_asked() const;
  /// Its result, for each key.
  void take(std::span<const KeyInfo> found);

  /// For each chunk, part after part. A chunk in a run has its share of the run's bytes.
  const std::vector<KeyInfo>& infos() const { return infos_; }
  /// The tokens before the first part's first missing chunk, behind its claimed ones. If the chunk
  /// of `first_token` is stored, earlier gaps do not count. That part has block_tokens.
  size_t prefix_tokens(size_t first_token) const;
  /// As Completion::runs. A run counts only if all parts with runs have it.
  const std::vector<bool>& stored() const { return stored_; }
  /// Whether single chunks stand in for a whole run. Engines do not store these again.
  bool has_single_run() const;
  /// Whether the first part has single chunks behind its last stored run.
  bool ends_in_chunks() const { return has_chunk_behind(depth()); }
  /// The chunks behind the runs of the first part, if the first of them is stored.
  std::optional<SearchPart> stored_tail() const;

 private:
  /// Keys of the current search: `keys` objects with `each` chunks, from infos_[first] on.
  struct Asked {
    size_t first = 0, keys = 0, each = 1;
  };
  size_t run_chunks(size_t part) const;
  std::vector<SearchPart> ask_for_runs();
  std::vector<SearchPart> ask_for_chunks(size_t first_run, size_t end_run);
  void add_chunks(size_t part, size_t first, size_t count, SearchPart* to);
  size_t depth() const;
  bool has_chunk_behind(size_t runs) const;
  bool complete(size_t run) const;

  std::vector<SearchPart> parts_;
  std::vector<size_t> first_keys_;  // by part
  std::vector<KeyInfo> infos_;
  std::vector<bool> stored_;
  std::vector<Asked> asked_;
  size_t searches_ = 0;
  size_t asked_runs_ = 0;  // the chunks of no later run were searched for
};
}  // namespace terrace
