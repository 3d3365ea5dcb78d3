// The session with one node. It connects, detects the loss of the node, and reconnects with
// backoff. Loop thread, except where a comment says otherwise. Blocking control calls run on the
// node's worker thread.
#pragma once
#include <atomic>
#include <mutex>
#include <string>

#include "base/loop/loop.h"
#include "base/system/prng.h"
#include "client/session/client_transports.h"
#include "client/session/control_channel.h"
#include "client/session/counters.h"
#include "client/session/frame_sizer.h"
#include "client/session/namespaces.h"
#include "client/session/worker.h"
#include "cluster/links/link_watch.h"

namespace terrace {

class NodeSession {
 public:
  enum class State : uint8_t {
    idle,        // the client does not need the node now
    connecting,  // operations wait until their own deadlines
    up,
    skipped,  // the node failed kFailuresMax times in a row: operations end at once
    closed,
  };
  /// The client skips a node after this many failures in a row: failed connects and short sessions.
  /// It also skips a node after this many operations expired while the node sent nothing.
  static constexpr uint32_t kFailuresMax = 3;
  /// The first unanswered request must be this old before a silent node is skipped.
  static constexpr Nanos kSilenceMin = milliseconds(200);
  /// How long operations wait for a lost node if the client has other nodes. It is enough to
  /// replace a broken connection, and too short to delay the layers of the other nodes.
  static constexpr Nanos kReconnectTimeout = milliseconds(100);
  /// How long the client waits for a node that it has just begun to connect to, if it has others.
  static constexpr Nanos kOtherNodesTimeout = seconds(1);
  /// A node that sends nothing for so long after expect_answer() is skipped.
  static constexpr Nanos kAnswerTimeout = seconds(1);
  /// After a late load the node gets no puts for so long, in which the engine computes the blocks
  /// and stores them again.
  static constexpr Nanos kSlowTime = seconds(10);

  class Listener {
   public:
    virtual void session_up(uint32_t node, const std::optional<ClusterView>& view) = 0;
    /// The node is skipped, so operations must not wait for it.
    virtual void session_skipped(uint32_t node, const Status& why) = 0;
    /// The outcome of the first attempt to connect. Called once.
    virtual void first_attempt(uint32_t node, const Status& result) = 0;
    virtual bool has_other_nodes() const = 0;
    virtual bool has_session_besides(uint32_t node) const = 0;
    /// Of the view that the client has. Any thread.
    virtual uint64_t cluster_epoch() const = 0;

   protected:
    ~Listener() = default;
  };
  struct Parts {
    Loop* loop;
    ClientTransports* transports;
    ControlChannel* control;
    Worker* worker;
    OpenedNamespaces* namespaces;
    ClientCounters* counters;
    Listener* listener;
    uint32_t node;  // its slot (node_set.h)
  };
  /// `config` outlives the session.
  NodeSession(const Parts& parts, std::string endpoint, const ClientConfig& config);
  ~NodeSession();

  /// No effect unless the session is idle. `opening`: Client::open() decides how long to wait.
  void connect(bool opening);
  /// Closes the connection and makes no attempts, until connect().
  void disconnect();
  /// The node has too many sessions, and will close this one. The client connects again when it
  /// needs the node, or at once if it has no other session.
  void leave();
  /// Makes no attempts from now on. The transport's close() ends the peer.
  void close();
  /// Skips the node until it is up, because the client has other nodes.
  void skip_unless_up();

  bool up() const { return state() == State::up; }
  PeerId peer() const { return peer_; }
  /// Changes with every session; leases of another epoch are lost.
  uint16_t epoch() const { return epoch_; }
  /// Records that the node sent any message.
  void record_message();
  void record_request();
  Nanos last_heard() const { return last_heard_; }
  /// The node has got a request that it answers at once if it lives.
  void expect_answer();
  bool awaits_answer() const { return answer_timer_.armed(); }
  /// Lookups go on without the node until it sends a message.
  void set_late() { late_.store(up(), std::memory_order_relaxed); }
  /// A load was late, because the node delivered only these bytes of it.
  void set_slow(uint64_t bytes);
  /// A load was in time. Returns true if it is the first one since set_slow() with more bytes.
  bool end_slow(uint64_t bytes);
  /// What the node has said in a lookup: whether its link is LinkHealth::avoided.
  void set_avoided(bool avoided);
  bool avoided() const;
  /// A lookup that was sent at `asked` has its answer.
  void record_lookup(Nanos asked);
  const LinkWatch& watch() const { return watch_; }
  /// An operation on this node begins, or ends.
  void begin_use();
  void end_use() { --uses_; }
  bool in_use() const { return uses_ > 0; }
  Nanos last_used() const { return last_used_; }
  // Of the newest session.
  bool takes_prompts() const { return takes_prompts_; }
  bool takes_prefetch() const { return takes_prefetch_; }
  bool takes_reports() const { return takes_reports_; }
  bool takes_packed_fetch() const { return takes_packed_fetch_; }
  bool maps_save_ring() const { return maps_save_ring_; }
  FrameSizer& frames() { return frames_; }
  bool joins() const { return joins_; }
  /// Records that an operation begun at `begun` has expired.
  void record_expiry(Nanos begun);
  /// Returns true if `peer` was this session's peer.
  bool peer_closed(PeerId peer);
  /// Before each request that moves bytes: begins to open the data connections, if the session has
  /// none yet. kUnavailable: the session ends.
  Status open_data_connections();
  /// Sets reaches_device() from the paths that work now.
  void update_reach();

  // Any thread.
  State state() const { return state_.load(std::memory_order_acquire); }
  NodeInfo info() const;
  bool was_up() const { return was_up_.load(std::memory_order_relaxed); }
  bool late() const { return late_.load(std::memory_order_relaxed); }
  bool slow() const { return slow_.load(std::memory_order_relaxed); }
  /// The newest session is, or was, over shared memory.
  bool local() const { return local_.load(std::memory_order_relaxed); }
  /// The session is over RDMA, on a port that may access the device's memory.
  bool reaches_device() const { return reaches_device_.load(std::memory_order_relaxed); }
  const std::string& endpoint() const { return endpoint_; }
  /// The secret of the newest session. Worker thread.
  const SessionSecret& secret() const { return secret_; }

 private:
  struct Connected final : Op {
    explicit Connected(NodeSession* s) : owner(s) {}
    void done(Status result) override { owner->connected(std::move(result)); }
    NodeSession* const owner;
  };
  struct DataOpened final : Op {
    void done(Status result) override { failed = !result.ok(); }
    bool failed = false;  // until the next session is up
  };
  void begin_attempt();
  Nanos attempt_timeout() const;
  void negotiate(Nanos timeout);  // worker thread
  StatusOr<SessionOffer> open_all(Nanos timeout);
  void session_opened(StatusOr<SessionOffer> offer);
  /// Why shared memory cannot be used: no socket, another host, or a recent failure.
  Status shm_possible() const;
  StatusOr<PeerId> connect_tcp();
  /// After a failure at one of the node's addresses: tries the next one. False: there is none.
  bool try_next_address(const Status& why);
  StatusOr<PeerId> connect_shm();
  void connect_failed(const Status& why);
  void exchange_queue_pairs();
  void queue_pairs_received(PeerId peer, const std::string& endpoint,
                            const StatusOr<RdmaRoutes>& routes);
  void connected(Status result);
  void failed(const Status& why);
  void retry_later();
  void drop(const Status& why);
  void become_inactive();
  void set_state(State state) { state_.store(state, std::memory_order_release); }

  const Parts parts_;
  const ClientConfig& config_;
  const std::string endpoint_;
  FrameSizer frames_{config_.data_connections};
  std::atomic<State> state_{State::idle};
  std::atomic<bool> was_up_{false}, late_{false}, slow_{false}, local_{false};
  std::atomic<bool> reaches_device_{true};  // of a node that never had a session, it is a guess
  bool active_ = false;  // an attempt, a peer or a retry is under way, also for a while when idle
  bool takes_prompts_ = false, takes_prefetch_ = false, takes_packed_fetch_ = false, joins_ = false;
  bool maps_save_ring_ = false, takes_reports_ = false;
  LinkWatch watch_;
  uint32_t refusals_ = 0;               // attempts in a row that found the node full
  std::optional<uint64_t> late_bytes_;  // until a larger load is in time
  Nanos avoided_until_ = Nanos::min();
  uint32_t timeouts_ = 0;  // attempts in a row that ran out of time
  uint32_t uses_ = 0;
  Nanos last_used_{0};
  Timer retry_;
  Timer skip_timer_;
  Timer answer_timer_;
  Timer slow_timer_{[this] { slow_.store(false, std::memory_order_relaxed); }};
  Connected connected_op_;
  DataOpened data_opened_;
  bool lacks_data_connections_ = false;  // of a session over TCP
  Prng prng_;
  PeerId peer_{};
  bool has_peer_ = false;  // from a successful connect until the peer is closed
  bool first_ = true;      // the first attempt has not ended yet
  uint32_t failures_ = 0;  // since the last session that was not short
  uint32_t silent_expiries_ = 0;
  Nanos silent_since_{0};  // first request since the node's last message; 0: none
  Nanos last_heard_{0};
  uint16_t epoch_ = 0;
  SessionSecret secret_{};  // worker thread
  SessionOffer offer_;      // of this attempt
  Nanos connect_by_{0};     // when this attempt ends
  DataPath trying_ = DataPath::tcp;
  // No packet crossed the ports of the last attempt. The node learns that only seconds later, and
  // would choose the same rail again.
  bool leaves_rail_ = false;
  size_t address_ = 0;      // of offer_.data_addresses: the one being tried
  Status address_failure_;  // of the first address
  // After a failure of shared memory, the client uses TCP or RDMA until this time.
  Nanos avoid_shm_until_{0};
  Nanos up_since_{0};
  uint32_t short_sessions_ = 0;  // in a row, over shared memory
  mutable std::mutex mutex_;
  NodeInfo node_;  // guarded by mutex_
};
}  // namespace terrace
