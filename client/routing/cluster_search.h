// Asks nodes for the keys of a prompt. cluster/prompt_search.h says whom to ask for the first part;
// a node that has any of it is asked for the other parts. A silent node delays the search only by
// the client's patience, unless it is known to hold keys that are still missing. The search waits
// less for a node that probably has nothing, if the engine computes the missing keys sooner. Loop
// thread.
#pragma once
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <vector>

#include "client/plan/prefill_time.h"
#include "client/routing/chunk_question.h"
#include "client/routing/routed_op.h"
#include "client/routing/search_part.h"
#include "cluster/prompt_search.h"

namespace terrace {

class ClusterSearch : public std::enable_shared_from_this<ClusterSearch> {
 public:
  static constexpr uint32_t kNoNode = ~uint32_t{0};
  struct Query {
    std::vector<SearchPart> parts;  // the first one has a key
    uint32_t lease_ms = 0;
    /// For a request of an engine. Any other search ends as soon as it has found all keys.
    bool request = false;
    PromptPlace place{};
    std::vector<uint32_t> avoided_slots{};
    /// Like those of `place`, they are asked first and for all parts. They may lack only the first.
    std::vector<NodeId> probable_holders{};
    /// The caller believes that the keys exist, so any silent node may hold the missing ones.
    bool expects_keys = false;
    bool reads_fill = true;                // false: all nodes count as equally full
    std::optional<EarlierTurn> earlier{};  // as in PromptSearch::Options, like the next two
    bool expects_only = false;
    uint32_t dispensable = 0;
    uint16_t earlier_session_epoch = 0;  // NodeSession::epoch() of that turn's home at its time
    /// For the probable holders. The first part has the prompt's runs. May be null.
    std::shared_ptr<const ChunkQuestion> chunks{};
    size_t earlier_prompt_runs = 0;  // the engine has probably stored all of them since
    PrefillTime prefill{};           // of the engine that computes the missing keys; may be unknown
    /// Runs at most once, maybe within start(): no node has had a key of the first part so far, and
    /// the search goes on to nodes that nothing has named. May be empty.
    std::function<void()> on_unknown_prompt{};
  };
  /// What the nodes from which the client should read say about some keys.
  struct Found {
    std::vector<KeyInfo> infos;
    std::vector<uint32_t> holders;  // for each key: that node, or kNoNode
  };
  /// `done` runs once, on a later turn, by `head.deadline`.
  static std::shared_ptr<ClusterSearch> start(const RoutingContext& context,
                                              const ClientOp::Head& head, Query query,
                                              std::function<void(ClusterSearch*)> done);
  ClusterSearch(const RoutingContext& context, const ClientOp::Head& head, Query query);
  /// Ends the search with what it has. `why` becomes its status.
  void cancel(const Status& why);
  /// Ends the search unless it is over, and releases its lease. `done` does not run afterwards.
  void abandon();

  // The result. Keys are numbered part after part, and nodes as in nodes().

  /// Not OK: the search was cancelled, or no node answered. Also if a node failed that may hold
  /// expected keys, or that owns a missing object which belongs to no prompt.
  const Status& status() const { return status_; }
  const std::vector<SearchPart>& parts() const { return query_.parts; }
  size_t first_key(size_t part) const { return first_keys_[part]; }
  const NodeList& nodes() const { return nodes_; }
  const PromptSearch& lead() const { return *lead_; }
  const std::vector<KeyInfo>& infos() const { return result_.infos; }
  const std::vector<uint32_t>& holders() const { return result_.holders; }
  /// Whether the node said that it has the key in a tier of its own.
  bool holds(uint32_t node, size_t key) const;
  /// PromptFacts::claim_stamp of the node, for the first part.
  std::optional<uint64_t> claim_stamp(uint32_t node) const;
  /// From the answers to Query::chunks for this run, in the order of ChunkAnswer::infos_of().
  /// Nullopt: a node that may have such chunks has given no answer.
  std::optional<Found> chunks_of(size_t run) const;
  /// The nodes that may have the chunks behind so many runs: those that hold the last of them in
  /// some shard, and the home of the earlier turn.
  std::vector<uint32_t> nodes_behind(size_t runs) const;
  /// One lease for the keys on their holders. The caller must release it.
  LeaseId lease() const { return lease_; }

 private:
  /// Consecutive keys in one namespace, which fit into one request. Those of the first part have
  /// pieces of their own.
  struct Piece {
    uint32_t part = 0;   // of its first key
    uint32_t first = 0;  // in that part
    uint32_t count = 0;
  };
  struct Asked {
    std::vector<KeyInfo> infos;  // of the keys that it was asked for
    NodeAnswer answer;
    std::optional<uint64_t> claim_stamp;
    std::shared_ptr<ChunkAnswer> chunks;  // to the last question
    std::vector<LeaseId> leases;
    size_t wanted = 0;  // pieces, from the first one on
    size_t sent = 0;
    size_t answered = 0;
    size_t lead_answered = 0;
    Nanos since{0};
    Nanos patience{0};
    bool unlikely = false;     // nothing says that it has keys
    bool asked_again = false;  // for what its first answer has shown; the next round need not wait
    bool overdue = false;      // it holds up no round any more, only the end of the search
    bool hidden = false;       // its keys count as missing
    bool needless = false;  // the search does not wait for it, because the home's answer suffices
    Status failure;
    bool awaits_chunks() const { return chunks != nullptr && chunks->is_awaited(); }
    bool waits() const {
      return failure.ok() && !needless && (answered < wanted || awaits_chunks());
    }
  };
  void add_pieces(uint32_t part);
  std::vector<ChunkKey> keys_of(const Piece& piece) const;
  void begin();
  std::optional<EarlierTurn> earlier_turn() const;
  std::vector<NodeId> named_holders() const;
  PromptSearch::Options expectations();
  void ask(uint32_t node, size_t pieces);
  void send_more(uint32_t node);
  std::optional<size_t> first_tail() const;
  uint32_t tail_keys(const Piece& piece) const;
  void take(uint32_t node, const Piece& piece, Completion reply, const proto::LookupReply& whole);
  void add_tail(uint32_t node, size_t runs, std::span<const KeyInfo> chunks,
                const proto::PromptFacts& facts);
  void ask_holder(uint32_t node);
  void ask_for_chunks(uint32_t node, RunRange runs);
  void take_chunks(uint32_t node, LeaseId lease);
  LinkHealth link_to(uint32_t node, const proto::PromptFacts& facts) const;
  size_t unshared_pieces() const;
  bool hides(std::span<const KeyInfo> keys, const proto::PromptFacts& facts) const;
  void add_facts(const Piece& piece, const proto::PromptFacts& facts, Asked* asked) const;
  void mark_needless_nodes();
  void advance();
  void ask_round(std::span<const uint32_t> round);
  bool is_likely(uint32_t node) const;
  bool has_answer_from_other_host() const;
  void ask_first_time(uint32_t node);
  size_t stored_tail_tokens() const;
  bool lacks_other_parts(const std::function<bool(size_t key)>& has) const;
  bool may_lack_tail() const;
  bool ask_for_other_parts(bool awaits_holders);
  std::optional<std::vector<KeyInfo>> chunks_of(uint32_t node, size_t run) const;
  bool holds_end(uint32_t node, size_t runs) const;
  bool expected(uint32_t node) const;
  Nanos time_to_compute_missing() const;
  void check_silent_nodes();
  void finish();
  std::vector<uint32_t> nodes_in_reading_order() const;
  void choose_holders();
  void explain_missing_keys();

  const RoutingContext& context_;
  const ClientOp::Head head_;
  const Query query_;
  const bool prompts_;
  NodeList nodes_;
  const std::optional<EarlierTurn> earlier_;  // that of the query, if it still counts
  std::vector<size_t> first_keys_;            // of each part, and the number of all keys
  std::vector<Piece> pieces_;
  size_t lead_pieces_ = 0;
  std::vector<uint32_t> expected_;  // by key of the first part: a node, or kNoNode
  std::optional<PromptSearch> lead_;
  std::map<uint32_t, Asked> asked_;  // by node
  std::vector<bool> found_;          // by key, in any tier
  size_t missing_ = 0;
  bool has_shared_copies_ = false;  // the first answer for some key of a prompt was such a copy
  Timer silence_{[this] { check_silent_nodes(); }};
  bool confirming_ = false;  // silence_ is armed for a second look
  bool has_told_unknown_prompt_ = false;
  bool over_ = false;
  std::function<void(ClusterSearch*)> done_;

  Status status_;
  Found result_;
  std::vector<LeaseId> chunk_leases_;  // of the answers to Query::chunks
  LeaseId lease_ = kNoLease;
};
}  // namespace terrace
