// One peer over RDMA: its paths (a message and a data queue pair for each pair of ports), the
// frames that survive the loss of a path, the transfers that this side starts and those that the
// peer requests. Thread-confined to the loop.
#pragma once
#include <array>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "transport/rdma/rdma_grants.h"
#include "transport/rdma/rdma_stream.h"
#include "transport/rdma/rdma_transfers.h"

namespace terrace {

class RdmaPeer final : public RdmaSession, public RdmaInStream::Sink {
 public:
  using Secret = std::array<std::byte, 16>;
  class Host {
   public:
    /// The peer has something to send: call pump() later.
    virtual void schedule_pump(RdmaPeer* peer) = 0;
    /// drained() may be true now: then call finish() later and delete the peer.
    virtual void schedule_finish() = 0;
    /// Runs `find` on a thread, and then route_found() if the peer still exists.
    virtual void find_route(RdmaPeer* peer, std::function<RdmaRoute()> find) = 0;

   protected:
    ~Host() = default;
  };

  RdmaPeer(PeerId id, RdmaShared* shared, Host* host, const Secret& secret, bool accepted);
  ~RdmaPeer();

  // A path that fails in these three is skipped. They return an error if no path is left:
  // kUnavailable or kResourceExhausted.
  /// Client: creates queue pairs on at most `paths_max` ports, and appends these to `ports`.
  StatusOr<RdmaEndpoint> offer(size_t paths_max, std::vector<size_t>* ports);
  /// Node: creates and connects the queue pairs for `routes`, one for each path of `offer`.
  StatusOr<RdmaEndpoint> answer(const RdmaEndpoint& offer, RdmaRoutes routes, Nanos deadline);
  /// Client: connects to the node's queue pairs and sends hello; `op` completes with the result.
  /// `routes` may be empty.
  Status establish(const RdmaEndpoint& answer, RdmaRoutes routes, Nanos deadline, Op* op);
  void route_found(RdmaRoute route);

  const Secret& secret() const { return secret_; }
  bool accepted() const { return accepted_; }
  bool established() const { return state_ != State::offered; }

  // As in Transport, for this peer.
  Status send_message(const Message& message);
  Status write(const Transport::Write& write, Op* op);
  Status read(const Transport::Read& read, Op* op);
  bool cancel(Op* op) { return transfers_.cancel(op); }
  void quiesce(uint64_t tag, Op* op);
  uint64_t queued_bytes() const { return transfers_.queued_bytes(); }
  bool borrows(std::span<const std::byte> memory) const { return transfers_.borrows(memory); }

  /// Sends queued frames and posts granted transfers.
  void pump();
  bool pump_scheduled = false;  // set by the Host

  // Events of the devices.
  void frame_received(size_t path, std::span<const std::byte> frame);
  void completed(size_t path, RdmaQueuePair::Kind kind, const ibv_wc& completion);
  void port_lost(size_t port, const Status& why);
  /// A registration of memory has ended.
  void registration_finished() {
    if (is_open()) grants_.grant_waiting();
  }

  void close(CloseReason reason, Status why, bool send_goodbye = true);
  /// Closed, and the goodbye was sent or cannot be sent.
  bool drained() const;
  /// Destroys the queue pairs, completes every operation, then calls on_peer_closed(). Once, when
  /// drained().
  void finish();
  /// Called every `interval`. Probes the paths, tries failed ones again, and closes a peer that
  /// makes no progress.
  void tick(Nanos interval);

  // RdmaSession
  bool is_open() const override { return state_ == State::open; }
  PeerId id() const override { return id_; }
  void send_control(RdmaRecord record, std::span<const std::byte> body,
                    std::span<const std::byte> body_rest) override;
  size_t control_bytes() const override { return out_.control_bytes(); }
  size_t paths() const override { return paths_.size(); }
  size_t nic_of(size_t path) const override { return paths_[path].port; }
  bool may_grant(size_t path) const override;
  bool uses_any(RdmaPorts ports) const override;
  RdmaQueuePair* data_queue_pair(size_t path) override;
  uint32_t queue_pair_version(size_t path) const override {
    return paths_[path].queue_pair_version;
  }
  void reset_data_queue_pair(size_t path) override;
  void schedule_pump() override { host_->schedule_pump(this); }
  void arm_release(Nanos at) override;

 private:
  enum class State : uint8_t { offered, handshaking, open, closing, finished };
  enum class Retry : uint8_t { none, offered, resolving };
  struct Path {
    size_t port = 0;     // in RdmaShared::devices
    bool alive = false;  // its message queue pair is connected
    /// A packet has crossed it. A route alone does not show that, and frames or grants on a path
    /// that drops them would wait for `dead_peer_timeout`.
    bool proven = false;
    bool down = false;         // it has failed, and was not proven since
    bool unannounced = false;  // lost before the end of the handshake
    bool data_connected = false;
    uint32_t queue_pair_version = 1;  // of the data queue pair; both sides count its replacements
    VerbsMemory frames{};  // registration of frames_ with its device. Null: it has reserved nothing
    std::unique_ptr<RdmaQueuePair> message{};
    std::unique_ptr<RdmaQueuePair> data{};
    RdmaPathEndpoint remote{};
    Nanos probe_in{0};
    Nanos retry_in{0};
  };
  RdmaDevice* device_of(const Path& path) const { return shared_->devices[path.port].get(); }
  bool is_spare(const Path& path) const { return path.remote.spare || device_of(path)->spare(); }
  bool has_path() const;
  bool carries_data(const Path& path) const;

  // rdma_peer_paths.cc: connects paths, at the start and after a failure
  RdmaPathEndpoint answer_path(size_t path, const RdmaPathEndpoint& remote, RdmaRoute* route);
  Status take_answer(size_t path, const RdmaPathEndpoint& remote, Status route);
  void begin_handshake(Nanos deadline, Op* op);
  Status connect_path(size_t path, const RdmaPathEndpoint& remote);
  void probe_new_paths();
  void prove(size_t path);
  void skip_path(size_t path, const Status& why);
  void set_down(Path* path, bool down);
  void retry_paths(Nanos interval);
  void send_path(size_t path, const RdmaPathEndpoint& endpoint);
  Status path_record(const RdmaRecord& record, std::span<const std::byte> body);
  Status path_offered(const RdmaRecord& record, const RdmaPathEndpoint& remote);
  void find_route(const RdmaPathEndpoint& remote, std::function<RdmaRoute()> find);

  // rdma_peer_failover.cc: creates, replaces and destroys queue pairs
  Status make_path(size_t path, size_t port);
  RdmaPathEndpoint endpoint_of(const Path& path) const;
  StatusOr<std::unique_ptr<RdmaQueuePair>> make_queue_pair(size_t path, RdmaQueuePair::Kind kind);
  void destroy_queue_pair(size_t path, std::unique_ptr<RdmaQueuePair>* queue_pair);
  void drop_path(size_t path);
  void drop_paths_from(size_t first);
  void record_silence(const Path& path);
  void path_lost(size_t path, const Status& why);
  void announce_loss(size_t path);
  void replace_data_queue_pair(size_t path);
  Status queue_pair_record(const RdmaRecord& record);
  void queue_pair_failed(size_t path, RdmaQueuePair::Kind kind, const ibv_wc& completion);
  void probe(Path* path);

  // RdmaInStream::Sink
  Status record_received(const RdmaRecord& record, std::span<const std::byte> body) override;
  Status handshake_record(const RdmaRecord& record, std::span<const std::byte> body);
  Status transfer_record(const RdmaRecord& record, std::span<const std::byte> body);

  void choose_message_path();
  void pump_frames();
  bool post_frame(uint64_t sequence);
  bool post_acknowledgement(Path* path, bool goodbye);
  bool post_bytes(Path* path, std::span<std::byte> frame, bool signaled);
  std::span<std::byte> frame_at(size_t index);
  void end_connect(Status result);
  void release_fired();

  const PeerId id_;
  RdmaShared* const shared_;
  Host* const host_;
  const Secret secret_;
  const bool accepted_;
  State state_ = State::offered;
  std::vector<Path> paths_;       // never reallocated
  Path* message_path_ = nullptr;  // carries this side's frames. Null: no path is proven
  bool peer_skips_paths_ = false;
  Retry retry_ = Retry::none;
  size_t retry_path_ = 0;
  RdmaPathEndpoint retry_remote_;
  RdmaTransfers transfers_;
  RdmaGrants grants_;
  RdmaOutStream out_;
  RdmaInStream in_;
  AlignedBuffer frames_;  // a ring of unacknowledged frames, then a few frames without records
  std::array<uint32_t, kRdmaFrameWindow> frame_bytes_{};
  uint64_t sent_ = 0;
  uint64_t acknowledged_ = 0;  // the last sent frame that the peer acknowledged
  uint64_t received_ = 0;
  uint64_t acknowledged_to_peer_ = 0;  // the value of received_ that was sent last
  uint32_t acknowledgement_frames_ = 0;
  uint32_t resets_without_progress_ = 0;
  bool was_open_ = false;
  bool heard_since_tick_ = false;
  bool goodbye_over_ = false;
  Nanos silent_for_{0};
  Op* connect_op_ = nullptr;
  Status why_;
  Timer deadline_;  // of the handshake, then of the goodbye
  Timer release_timer_;
};
}  // namespace terrace
