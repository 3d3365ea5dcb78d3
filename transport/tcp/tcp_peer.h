// The connections of one session: their handshakes, messages, the writes and reads of both sides,
// and closing. Thread-confined to the loop.
#pragma once
#include <deque>
#include <memory>
#include <string>
#include <vector>

#include "transport/tcp/tcp_connection.h"

namespace terrace {

class TcpPeer final : public TcpConnection::Owner {
 public:
  static constexpr uint32_t kReadsOutstandingMax = 256;
  using Connections = std::vector<std::unique_ptr<TcpConnection>>;

  class Host {
   public:
    /// The peer has something to send: call pump_messages() and pump_data() later.
    virtual void schedule_pump(TcpPeer* peer) = 0;
    /// drained() may be true now: then call finish() later and delete the peer.
    virtual void schedule_finish(TcpPeer* peer) = 0;
    /// Call tick() from now on, until it returns false.
    virtual void schedule_ticks(TcpPeer* peer) = 0;

   protected:
    ~Host() = default;
  };

  /// `connections`: of the whole session, also those that open on demand.
  TcpPeer(PeerId id, const SessionSecret& secret, uint32_t connections, TcpShared* shared,
          Host* host);
  ~TcpPeer();

  /// Where and how a client connects.
  struct Target {
    SocketAddress address;
    TlsPeer tls;
    DataConnections data = DataConnections::at_once;
  };
  /// Client: `op` completes with the result. on_peer_closed() is not called for a peer that was
  /// never connected.
  Status connect(const Target& target, Nanos deadline, Op* op);
  /// Client: as in TcpTransport.
  Status open_data_connections(Op* op);
  /// Node: takes over the authenticated connections of a session: all, or only number 0.
  void open(Connections connections);
  /// Node: whether the data connection that sent this hello, with the right secret, may join.
  Status may_join(const Hello& hello) const;
  /// Node: takes over a connection that may_join() has just accepted.
  void join(std::unique_ptr<TcpConnection> connection);

  const SessionSecret& secret() const { return secret_; }
  PeerId id() const { return id_; }
  bool is_open() const { return state_ == State::open; }

  // As in Transport, for this peer.
  Status send_message(const Message& message);
  Status write(const Transport::Write& write, Op* op);
  Status read(const Transport::Read& read, Op* op);
  void cancel(Op* op);
  void quiesce(uint64_t tag, Op* op);
  uint64_t queued_bytes() const;
  /// Whether an operation of this side borrows part of `memory`.
  bool borrows(std::span<const std::byte> memory) const;

  /// Sends queued messages, and queued data.
  void pump_messages();
  void pump_data();
  bool pump_scheduled = false;   // set by the Host
  bool ticks_scheduled = false;  // likewise; true whenever the peer borrows memory

  void close(CloseReason reason, Status why);
  /// Closed, and the kernel uses no memory of this side.
  bool drained() const;
  /// Completes every operation, then calls on_peer_closed(). Once, when drained().
  void finish();
  /// Called every `interval`: closes a peer that makes no progress. False: the peer is idle, has
  /// freed its buffers, and needs no further calls.
  bool tick(Nanos interval);

 private:
  enum class State : uint8_t { connecting, open, closing, finished };
  /// A read of this side that is not answered yet. Answers arrive in order on its connection.
  struct PendingRead {
    Op* op = nullptr;  // null: cancelled, the answer is dropped
    uint64_t tag = 0;
    std::vector<iovec> into;
    size_t bytes = 0;
    size_t received = 0;
    bool cancel = false;  // cancelled while its bytes were arriving
  };
  /// The payload that a connection is receiving.
  struct Incoming {
    FrameType type = FrameType::message;
    uint64_t tag = 0;
    std::vector<RemoteSpan> targets;  // of a write
    bool pinned = false;
    bool dropped = false;
    bool releasing = false;  // dropped, and the kernel may still write to it
  };
  /// A connection with the payload that it receives and the reads that wait for an answer on it.
  struct Channel {
    std::unique_ptr<TcpConnection> connection;
    Incoming incoming;
    std::deque<PendingRead> reads;
    uint64_t carried = 0;  // payload of all writes and reads of this side
  };
  struct Quiesce {
    uint64_t tag = 0;
    Op* op = nullptr;
  };

  // TcpConnection::Owner
  Status frame_begins(TcpConnection* connection, const FrameHeader& header,
                      std::span<const std::byte> body, std::vector<iovec>* destinations) override;
  Status frame_ends(TcpConnection* connection, const FrameHeader& header,
                    std::span<const std::byte> body) override;
  void frames_ended(std::span<EndedFrame> ended) override;
  void payload_released(TcpConnection* connection) override;
  void connected(TcpConnection* connection) override;
  void bytes_arrived(TcpConnection*) override { host_->schedule_ticks(this); }
  void failed(TcpConnection* connection, CloseReason reason, Status why) override;
  void closed(TcpConnection* connection) override;

  // tcp_peer_open.cc: opens the connections
  /// Client: connects the next sockets, until the session has `count`.
  Status dial(uint32_t count);
  Status hello_answered(TcpConnection* connection);
  void greet(TcpConnection* connection);
  /// Gives each data connection a channel, in which frames wait until it is open. An error has
  /// closed the peer.
  Status expect_data_connections();
  bool awaits_data_connections() const {
    return state_ == State::open && greeted_ < channels_.size();
  }
  Status data_connections_failed(const std::string& why) const;
  void tick_data_connections(Nanos interval);
  void end_connect(Status result);

  // tcp_peer_receive.cc: handles the frames of the peer
  Status message_begins(const FrameHeader& header, std::span<const std::byte> body);
  Status write_begins(Channel* channel, const FrameHeader& header, std::span<const std::byte> body,
                      std::vector<iovec>* destinations);
  Status write_ends(Channel* channel, const FrameHeader& header, std::span<const std::byte> body);
  Status read_requested(Channel* channel, const FrameHeader& header,
                        std::span<const std::byte> body);
  Status read_data_begins(Channel* channel, const FrameHeader& header,
                          std::vector<iovec>* destinations);
  Status read_data_ends(Channel* channel, const FrameHeader& header);
  Status read_refused(Channel* channel, const FrameHeader& header);
  IncomingWrite incoming_write(const Channel& channel, const FrameHeader& header,
                               std::span<const std::byte> body) const;
  void unpin(Incoming* incoming);
  Status still_open() const;

  Channel* least_busy_data_channel();
  void schedule_pump();
  bool may_access_memory(uint64_t tag) const;
  void complete_quiesces();
  /// Every write and read ends through this. Returns `op`, which may be null.
  Op* forget(Op* op);

  const PeerId id_;
  const SessionSecret secret_;
  const uint32_t connections_;
  TcpShared* const shared_;
  Host* const host_;
  State state_ = State::connecting;
  /// By connection number. One, until data connections that open on demand are needed.
  std::vector<Channel> channels_;
  std::unique_ptr<const Target> target_;  // null on a node
  Op* connect_op_ = nullptr;              // of connect(), and then of open_data_connections()
  uint32_t greeted_ = 0;                  // connections whose hello is answered
  uint32_t awaiting_ticks_ = 0;           // while awaits_data_connections()
  bool was_open_ = false;
  uint32_t reads_outstanding_ = 0;  // of this side
  uint32_t reads_serving_ = 0;      // of the peer
  std::vector<Quiesce> quiesces_;
  std::vector<RemoteSpan> spans_;  // scratch
  /// Inside cancel() or quiesce(), which may not complete operations.
  bool defer_completions_ = false;
  Status why_;
  Timer deadline_;
};
}  // namespace terrace
