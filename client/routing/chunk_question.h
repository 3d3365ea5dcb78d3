// Lets a node look up the chunks where an earlier turn has ended, in the round trip that asks it
// for the runs. These are the single chunks behind the last stored run, and the windows and states
// there. The client does not know that place yet, so it sends the names of all chunks that may lie
// there, and the node derives the keys. No I/O.
#pragma once
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "client/estimate_types.h"
#include "client/routing/search_part.h"

namespace terrace {
namespace proto {
class ChunksBehindRuns;
}  // namespace proto

/// The runs [first, end) of a prompt.
struct RunRange {
  size_t first = 0, end = 0;
};

/// It takes several messages if its chunks are many, or in several namespaces.
class ChunkQuestion {
 public:
  /// `parts`: as for PromptRuns. `checkpoints`: as for CheckpointParts. Null: there is nothing
  /// to ask, or a part has no names, or one shard has too many chunks for a message.
  static std::unique_ptr<ChunkQuestion> of(std::span<const SearchPart> parts,
                                           std::span<const SearchPart> checkpoints,
                                           const RunGrid& grid);

  size_t messages() const { return messages_.size(); }
  NamespaceId namespace_of(size_t message) const { return messages_[message].part.ns; }
  /// As many runs as the messages take, of those in which a hit may end. The hit has at least
  /// `stored` runs, and probably `expected`.
  RunRange runs_from(size_t stored, size_t expected) const;
  /// Sets all but the id of the namespace. `run_keys`: of all runs, in the first shard. Returns for
  /// each of the runs how many infos an answer has.
  std::vector<size_t> write(size_t message, RunRange runs, std::span<const ChunkKey> run_keys,
                            proto::ChunksBehindRuns* out) const;

 private:
  struct Message {
    SearchPart part;  // its first shard, without keys
    std::vector<std::string> suffixes;
  };
  explicit ChunkQuestion(const RunGrid& grid) : grid_(grid) {}
  bool add(const SearchPart& part);

  RunGrid grid_;
  std::vector<Message> messages_;
};

/// Collects a node's replies to the messages of a ChunkQuestion.
class ChunkAnswer {
 public:
  ChunkAnswer(RunRange asked, size_t messages)
      : asked_(asked), replies_(messages), awaited_(messages) {}
  bool was_asked_for(size_t run) const { return run >= asked_.first && run < asked_.end; }
  bool is_awaited() const { return awaited_ > 0; }
  /// `run`: the one that the node has named, as an index of the asked ones.
  void take(size_t message, std::optional<uint32_t> run, std::vector<KeyInfo> infos);
  /// In the order of the parts, with the cold parts behind each coded one. Nullopt: some reply is
  /// missing, or is not of this run.
  std::optional<std::vector<KeyInfo>> infos_of(size_t run) const;

 private:
  struct Reply {
    std::optional<size_t> run;
    std::vector<KeyInfo> infos;
  };
  RunRange asked_;
  std::vector<Reply> replies_;
  size_t awaited_;
};
}  // namespace terrace
