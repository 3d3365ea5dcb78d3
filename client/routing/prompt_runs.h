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
  /// Further parts for the second search, if no run is stored: those that have no runs. The first
  /// search has asked only holders of runs for them.
  std::vector<SearchPart> ask_again();
  /// The parts of next_search() and ask_again() for the second search, if no run is stored and none
  /// is claimed. Asks for nothing.
  std::vector<SearchPart> parts_without_a_stored_run();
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
  /// The runs up to the last stored one.
  size_t depth() const;
  /// Whether the first part has the single chunk that follows so many runs.
  bool has_chunk_behind(size_t runs) const;
  /// The first part's chunks of a run. Behind the last run, they are the rest of the prompt.
  std::vector<ChunkKey> keys_of_run(size_t run);
  /// For each part that lacks the chunk behind so many chunks of the first part: the objects that
  /// could hold that chunk. These are its run and the single chunk, each as a part with one key.
  std::vector<SearchPart> missing_behind(size_t chunks);

 private:
  /// Keys of the current search: `keys` objects with `each` chunks, from infos_[first] on.
  struct Asked {
    size_t first = 0, keys = 0, each = 1;
  };
  size_t run_chunks(size_t part) const;
  SearchPart runs_without_keys(size_t part) const;
  std::vector<SearchPart> ask_for_runs();
  std::vector<SearchPart> ask_for_chunks(size_t first_run, size_t end_run);
  void add_chunks(size_t part, size_t first, size_t count, SearchPart* to);
  void add_keys(size_t part, size_t first, size_t count, SearchPart* to);
  SearchPart repeated(size_t part);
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
