// Runs the searches of one lookup, and collects what they have found of each chunk. prompt_runs.h
// and checkpoint_parts.h say what each search asks for. The second search mostly costs no round
// trip: the nodes answer it in the first one, or it runs beside the first one. Loop thread.
#pragma once
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "client/prompt_types.h"
#include "client/routing/checkpoint_parts.h"
#include "client/routing/cluster_search.h"
#include "client/routing/prompt_runs.h"

namespace terrace {

class LookupSearches {
 public:
  /// What the nodes have said of some single chunks of the prompt's first part.
  struct Chunks {
    const NodeList& nodes;
    std::vector<ChunkKey> keys;
    PromptSearch search;  // reads `keys`
  };

  /// `options` outlive this object.
  LookupSearches(std::vector<SearchPart> parts, std::vector<SearchPart> checkpoints,
                 const PromptOptions& options);
  /// `done` runs once, on a later turn, by `head.deadline`. This object must live until then.
  void start(const RoutingContext& context, const ClientOp::Head& head,
             const std::optional<EarlierTurns::Turn>& earlier, std::function<void()> done);
  void cancel(const Status& why);

  const PromptRuns& runs() const { return runs_; }
  /// Of the prompt's first part. Derives the key if that is still to do.
  ChunkKey key_at(size_t chunk) { return *runs_.key_at(0, chunk); }
  /// The chunks of the prompt's first part for each key that the first search has of it.
  uint32_t lead_chunks() const;

  // The result.

  const Status& status() const { return status_; }
  std::span<const std::shared_ptr<ClusterSearch>> all() const { return searches_; }
  const ClusterSearch& first() const { return *searches_.front(); }
  const CheckpointParts& checkpoints() const { return checkpoints_; }
  /// Where the first part's stored prefix ends. 0 for a prompt without checkpoints.
  size_t hit_tokens() const;
  /// The objects that could make a hit of so many chunks longer, each as a part with one key. The
  /// checkpoints come first, because the hit needs them too.
  std::vector<SearchPart> missed_objects(size_t usable_chunks);
  /// Names the nodes that hold most keys.
  void name_holders(PromptPlace* place) const;
  /// The single chunks in which the stored part of the prompt ends. Nullopt: it ends with a run, or
  /// the first search has found the conversation's runs and their holder's chunks.
  std::optional<Chunks> last_chunks();

 private:
  size_t run_of_checkpoints() const;
  bool found_conversation() const { return first().lead().found_conversation(); }
  std::vector<NodeId> holders_of_runs(size_t runs) const;
  bool found_runs_on_leaving_node() const;
  ClusterSearch::Query query_for(std::vector<SearchPart> parts) const;
  void add_earlier_turn(const EarlierTurns::Turn& turn, ClusterSearch::Query* query) const;
  void search_first_run();
  void search_again(std::vector<SearchPart> parts);
  void take(const std::vector<SearchPart>& parts, std::span<const KeyInfo> infos);
  void searched(const ClusterSearch& search);
  std::optional<size_t> only_run_asked() const;
  bool take_answered_chunks(const std::vector<SearchPart>& asked);
  void remember_holders(std::span<const SearchPart> parts, std::span<const uint32_t> holders) const;
  void abandon_first_run();
  void finish();

  PromptRuns runs_;
  CheckpointParts checkpoints_;
  const PromptOptions& options_;
  const RoutingContext* context_ = nullptr;
  ClientOp::Head head_;
  std::function<void()> done_;
  std::vector<std::shared_ptr<ClusterSearch>> searches_;
  /// The second search of a prompt without a stored run, until the first one shows if it is needed.
  std::shared_ptr<ClusterSearch> first_run_;
  bool first_run_is_over_ = false;
  std::vector<uint32_t> answered_holders_;  // of the chunks that the first search has answered for
  Status status_;
};
}  // namespace terrace
