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

/// What one message of a ChunkQuestion asks for.
struct ChunkMessage {
  size_t group = 0;  // of shards. Consecutive messages of one group have a single shard
  BlockRange names;
  bool with_cold = false;
};

/// It takes several messages if its chunks are many, or in several namespaces.
class ChunkQuestion {
 public:
  /// `parts`: as for PromptRuns. `checkpoints`: as for CheckpointParts. Null: there is nothing
  /// to ask, or a part has no names.
  static std::unique_ptr<ChunkQuestion> of(std::span<const SearchPart> parts,
                                           std::span<const SearchPart> checkpoints,
                                           const RunGrid& grid);

  std::vector<ChunkMessage> messages(RunRange runs) const;
  NamespaceId namespace_of(const ChunkMessage& message) const {
    return groups_[message.group].part.ns;
  }
  /// LookupRequest::tail_keys of the message. 0: it lacks chunks of a run of the first part.
  uint32_t tail_keys(const ChunkMessage& message) const;
  /// As many of the prompt's last runs as the messages take.
  RunRange last_runs() const;
  /// For the home of an earlier turn, whose hit has at least `stored` runs, and probably
  /// `expected`: as many runs as the messages take, of those in which the hit may end.
  RunRange runs_from(size_t stored, size_t expected) const;
  /// Sets all but the id of the namespace. `run_keys`: of all runs, in the first shard. Returns for
  /// each of the runs how many infos an answer has.
  std::vector<size_t> write(const ChunkMessage& message, RunRange runs,
                            std::span<const ChunkKey> run_keys, proto::ChunksBehindRuns* out) const;

 private:
  /// Shards that are asked for together.
  struct Group {
    SearchPart part;  // its first shard, without keys
    std::vector<std::string> suffixes;
    bool is_split = false;  // the chunks of its only shard exceed a message
  };
  explicit ChunkQuestion(const RunGrid& grid) : grid_(grid) {}
  bool add(const SearchPart& part);
  size_t run_bytes(const Group& group) const;
  size_t bytes_for_each_run() const;
  size_t fitting_runs() const;

  RunGrid grid_;
  bool has_first_part_ = false;  // in the first group
  std::vector<Group> groups_;
};

/// Collects a node's replies to the messages of a ChunkQuestion.
class ChunkAnswer {
 public:
  ChunkAnswer(RunRange asked, std::span<const ChunkMessage> messages);
  bool was_asked_for(size_t run) const { return run >= asked_.first && run < asked_.end; }
  bool is_awaited() const { return awaited_ > 0; }
  /// `run`: the one that the node has named, as an index of the asked ones.
  void take(size_t message, std::optional<uint32_t> run, std::vector<KeyInfo> infos);
  /// In the order of the parts, with the cold parts behind each coded one. Nullopt: some reply is
  /// missing, or is not of this run.
  std::optional<std::vector<KeyInfo>> infos_of(size_t run) const;

 private:
  struct Reply {
    ChunkMessage message;
    std::optional<size_t> run{};
    std::vector<KeyInfo> infos{};
  };
  RunRange asked_;
  std::vector<Reply> replies_;
  size_t awaited_;
};
}  // namespace terrace
