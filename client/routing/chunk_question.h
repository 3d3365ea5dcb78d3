// Lets a node look up the single chunks where an earlier turn has ended, in the round trip that
// asks it for the runs. The client does not know that place yet, so it sends the names of all
// chunks that may lie there, and the node derives the keys. No I/O.
#pragma once
#include <optional>
#include <span>
#include <vector>

#include "client/estimate_types.h"
#include "client/routing/search_part.h"

namespace terrace {
namespace proto {
class ChunksBehindRuns;
}  // namespace proto

/// What a node has said of the chunks of one run.
struct ChunkAnswer {
  size_t run = 0;
  std::vector<KeyInfo> infos;  // shard after shard
};

class ChunkQuestion {
 public:
  /// The runs [first, end) of a prompt.
  struct Runs {
    size_t first = 0, end = 0;
  };
  /// `parts`: as for PromptRuns. Nullopt: the prompt has no whole run, or its parts with runs are
  /// not the plain shards of one NamedPart, or a run has too many chunks for one request.
  static std::optional<ChunkQuestion> of(std::span<const SearchPart> parts);

  NamespaceId chunks_namespace() const { return chunks_namespace_; }
  /// The number of infos in an answer.
  size_t keys() const { return suffixes_.size() * run_chunks_; }
  /// As many runs as a message takes: from `first` on, or else the prompt's last ones.
  Runs runs_from(std::optional<size_t> first) const;
  /// Sets all but the id of the namespace. `run_keys`: of all runs, in the first shard.
  void write(Runs runs, std::span<const ChunkKey> run_keys, proto::ChunksBehindRuns* out) const;

 private:
  ChunkQuestion(const SearchPart& lead, std::vector<std::string> suffixes);

  NamespaceId chunks_namespace_;
  KeyNames lead_;
  std::vector<std::string> suffixes_;
  size_t run_chunks_;
};
}  // namespace terrace
