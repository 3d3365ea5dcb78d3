// Decides which nodes a client asks for the keys of one prompt, round by round, and collects their
// answers. Pure: the client and the simulator send the messages. Thread-confined.
#pragma once
#include <cstdint>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "cluster/candidates.h"
#include "cluster/links/link_health.h"
#include "cluster/pressure.h"

namespace terrace {

/// Another node has, or is about to get, the block at this position of the prompt.
struct HolderHint {
  uint32_t position = 0;
  NodeId holder{};
};

/// What one node says about the keys of a prompt.
struct NodeAnswer {
  uint32_t node = 0;
  std::vector<bool> held;  // by key: in a tier of its own
  /// The number of different blocks that prompts had after the last block that it holds.
  uint32_t forks = 0;
  uint32_t hot = 0;      // the first so many keys are worth `copies` copies
  uint32_t copies = 1;   // in different failure domains
  double fill = 0;       // the used share of its capacity, 0 to 1
  uint32_t load_us = 0;  // its estimate of the time to the first byte
  std::vector<HolderHint> hints{};
  std::optional<Pressure> pressure{};  // nullopt: the node does not say
  LinkHealth link = LinkHealth::good;
};

/// What one node says about the single chunks that follow some keys of a prompt, which are runs.
struct TailAnswer {
  uint32_t node = 0;
  uint32_t runs = 0;       // before the chunks
  std::vector<bool> held;  // by chunk; this and the others as in NodeAnswer
  uint32_t forks = 0;
  std::vector<HolderHint> hints{};
};

/// A prefix with so many different successors is popular: many nodes hold it.
inline constexpr uint32_t kForksOfPopular = 8;

/// A block with fewer different successors is a turn of one conversation, not a shared prefix.
inline constexpr uint32_t kForksOfSharedMin = 3;
/// A prompt that has at most this share stored begins a conversation. The stored blocks may be a
/// system prompt that has too few forks yet, and their copy adds little to the new blocks.
inline constexpr double kStoredShareOfNewMax = 0.25;

/// An earlier prompt of this client, with which the present one begins.
struct EarlierTurn {
  NodeId home{};
  uint32_t keys = 0;
  /// Not 0: the conversation has no run of its own, and so many single chunks behind the keys.
  /// Otherwise `keys` is at least 1.
  uint32_t tail_keys = 0;
  /// The present prompt is so much longer that another client may have taken it for a new one.
  bool is_small_share = false;
};

class PromptSearch {
 public:
  /// In a cluster of more than kAskAllNodesMax nodes, a search asks at most so many. It asks
  /// more only for keys that are unrelated, or that a client before 0.2 has stored.
  static constexpr uint32_t kAskedMax = 16;

  struct Options {
    /// Nodes that probably hold keys. They are asked first, also if they seem unreachable.
    std::vector<NodeId> expected{};
    /// The expected nodes probably hold all keys, so the first round asks no others.
    bool expects_all = false;
    /// They probably hold so many first keys, such as a system prompt.
    uint32_t expected_keys = 0;
    /// The keys are no prompt. They have no hints, so the search asks all nodes if it must.
    bool unrelated = false;
    /// Its home is asked first. If the conversation is still there, that answer is final.
    std::optional<EarlierTurn> earlier{};
    /// An earlier search has found the conversation on the expected nodes, so this one asks no
    /// others, except for those of the client's host.
    bool expects_only = false;
    /// A hit does not need the first so many keys: the engine holds their blocks, or single chunks
    /// stand in for them.
    uint32_t dispensable = 0;
  };
  /// `nodes` and `keys` outlive this object. At least one key.
  PromptSearch(Candidates nodes, std::span<const ChunkKey> keys, Options options);

  /// The nodes to ask now. Call it again when each of them has answered or was given up. Empty: the
  /// search is over.
  std::vector<uint32_t> next_round();
  /// `answer.held` has an entry for each key.
  void add(NodeAnswer answer);
  /// Answers for the same runs have the same number of chunks.
  void add(TailAnswer answer) { tails_.push_back(std::move(answer)); }

  /// The answers so far, as those of a search for the single chunks behind so many runs. `chunks`
  /// outlive the result.
  PromptSearch of_tail(uint32_t runs, std::span<const ChunkKey> chunks) const;
  /// Whether some node holds a single chunk behind so many runs that this node lacks.
  bool lacks_tail(uint32_t node, uint32_t runs) const;

  const std::vector<NodeAnswer>& answers() const { return answers_; }
  bool asked(uint32_t node) const { return asked_[node]; }
  /// Whether a hint or the earlier turn has named the node as a holder.
  bool was_named(uint32_t node) const;
  /// Whether a new conversation may go to the node. Those that keep the hints of a large cluster
  /// answer most searches, and must not get all conversations that leave full hosts.
  bool may_be_home(uint32_t node) const;
  /// Several different blocks have followed the last stored one.
  bool found_shared_prefix() const;
  /// The stored blocks are one conversation, which all clients continue on their holder.
  bool found_conversation() const;
  /// The answer of the conversation's home, which the earlier turn or a hint has named, has ended
  /// the search.
  bool ended_at_home() const { return ended_at_home_; }
  /// The home of the earlier turn has all found keys, and its answer will end the search. So the
  /// caller need not wait for other nodes of this round.
  bool home_suffices() const;
  /// Whether some node holds the key.
  bool found(size_t key) const { return found_[key]; }
  bool found_all() const { return found_count_ == found_.size(); }
  /// The number of keys before the first one that no node holds.
  uint32_t prefix() const;
  /// The number of keys up to the last one that a node holds.
  uint32_t depth() const { return depth_; }
  /// The number of keys of the longest popular prefix.
  uint32_t popular() const { return popular_; }
  /// The positions, ascending, at which the found prefix ended when the search asked for hints.
  const std::vector<uint32_t>& gaps() const { return gaps_; }

 private:
  void ask(uint32_t node);
  bool may_ask_more() const;
  void ask_all();
  void ask_first();
  void ask_others_too(uint32_t gap);
  void ask_possible_homes();
  void ask_neighbours();
  bool is_named_at_anchor(NodeId node) const;
  bool has_gap() const;
  const TailAnswer* tail_of(uint32_t node, uint32_t runs) const;
  bool found_only_earlier_runs() const;
  bool may_have_left_without_hint() const;
  bool has_earlier_tail(const NodeAnswer& answer) const;
  bool is_final(const NodeAnswer& answer) const;
  bool found_all_on_possible_home() const;
  std::vector<uint32_t> hinted_nodes() const;
  void follow_hints();
  bool has_unexpected_gap() const;
  void ask_keepers(uint32_t gap, uint32_t first);
  bool needs_hint(uint32_t position) const;
  bool scattered(const NodeAnswer& answer) const;

  const Candidates nodes_;
  const std::span<const ChunkKey> keys_;
  const Options options_;
  std::vector<bool> asked_;
  std::vector<uint32_t> named_, neighbours_;
  std::vector<uint32_t> round_;
  uint32_t asked_count_ = 0;
  uint32_t rounds_ = 0;
  std::optional<uint32_t> asked_gap_;  // for which the search has last asked the keepers
  bool has_asked_all_ = false;
  bool ended_at_home_ = false;
  std::vector<NodeAnswer> answers_;
  std::vector<TailAnswer> tails_;
  std::vector<bool> found_;
  size_t found_count_ = 0;
  uint32_t depth_ = 0;
  uint32_t popular_ = 0;
  std::vector<uint32_t> gaps_;
};

/// The positions of a prompt of `keys` blocks that have hints wherever its conversation began: the
/// two highest powers of two, highest first.
std::vector<uint32_t> anchors_of(size_t keys);
}  // namespace terrace
