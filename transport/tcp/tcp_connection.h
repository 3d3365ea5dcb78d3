// One socket with its receiver and its send queue. At most one receive and one send are in flight.
// Handles frames, not peers. Thread-confined to the loop.
#pragma once
#include <sys/socket.h>

#include <array>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/loop/loop.h"
#include "base/system/buffer.h"
#include "base/system/handle.h"
#include "transport/frames/frame_receiver.h"
#include "transport/frames/region_table.h"
#include "transport/frames/socket_address.h"
#include "transport/tcp/socket_request.h"
#include "transport/tcp/tcp_options.h"
#include "transport/tcp/tcp_send_queue.h"
#include "transport/tls/tls_stream.h"
#include "transport/transport.h"

namespace terrace {

using SessionSecret = std::array<std::byte, 16>;

class TcpConnection;
struct TcpShared;

/// Lets data connections send one after the other, so that a turn of the loop copies about one
/// frame. Messages wait for no more than that. Over loopback the receiver then finds the bytes
/// still in the cache.
class SendScheduler {
 public:
  explicit SendScheduler(TcpShared* shared) : shared_(shared) {}
  /// Calls send_now() of `connection` in one of the next turns. Do not add it again before that.
  void add(TcpConnection* connection);
  void remove(TcpConnection* connection);
  /// Whether a deferred call is pending in the loop.
  bool scheduled() const { return scheduled_; }

 private:
  void run();
  TcpShared* const shared_;
  std::deque<TcpConnection*> waiting_;
  bool scheduled_ = false;
};

/// State that all parts of one transport share. Outlives them.
struct TcpShared {
  TcpShared(Loop* the_loop, TransportHandler* the_handler, const TcpOptions& the_options);
  Loop* const loop;
  TransportHandler* const handler;
  const TcpOptions options;
  TcpMetrics metrics;
  RegionTable regions;
  SendScheduler scheduler;
  /// The peer of each write and read that has not ended.
  std::unordered_map<const Op*, PeerId> peer_of_op;
  /// Takes the payload that connections on `loop` drop, and is never read.
  const std::unique_ptr<std::byte[]> discard;
  std::vector<uint32_t> crc_runs;  // scratch
  Nanos urgent_until{0};           // until then, turns copy less for the sake of urgent messages
  uint64_t frames = 0;             // number of frames queued so far
  /// Limit of a turn's payload at present.
  uint32_t turn_bytes() const {
    return loop->now() < urgent_until ? options.turn_bytes_urgent : options.turn_bytes_max;
  }
};

class TcpConnection final : private FrameSink {
 public:
  /// Not called from inside a method of the connection, except where noted.
  class Owner {
   public:
    /// As FrameSink.
    virtual Status frame_begins(TcpConnection* connection, const FrameHeader& header,
                                std::span<const std::byte> body,
                                std::vector<iovec>* destinations) = 0;
    virtual Status frame_ends(TcpConnection* connection, const FrameHeader& header,
                              std::span<const std::byte> body) = 0;
    /// Borrowed memory is free again. Also from inside reclaim_frames().
    virtual void frames_ended(std::span<EndedFrame> ended) = 0;
    /// After release_payload() returned false: the memory is free now.
    virtual void payload_released(TcpConnection* connection) = 0;
    virtual void connected(TcpConnection* connection) = 0;
    /// Bytes have arrived. The owner calls tick() until the connection is quiet.
    virtual void bytes_arrived(TcpConnection* connection) = 0;
    /// The connection failed. The owner calls begin_close().
    virtual void failed(TcpConnection* connection, CloseReason reason, Status why) = 0;
    /// After begin_close(): the kernel does not use memory of this side any more.
    virtual void closed(TcpConnection* connection) = 0;

   protected:
    ~Owner() = default;
  };

  /// `fd` is a TCP socket, connected or new. The constructor sets its options. Without a socket,
  /// the object only queues frames for a connection that has yet to join.
  TcpConnection(TcpShared* shared, Fd fd, uint32_t index, Owner* owner);
  ~TcpConnection();

  void set_owner(Owner* owner) { owner_ = owner; }
  void set_index(uint32_t index) { index_ = index; }
  /// Lets an I/O thread, if there are any, move the bytes of this connection from now on.
  /// Before the first push().
  void use_io_thread();
  /// Number within the session. Connection 0 carries messages.
  uint32_t index() const { return index_; }
  bool has_socket() const { return static_cast<bool>(fd_); }

  /// Encrypts the connection. Before connect() or receive(). `peer_name`: see TlsStream::open().
  Status use_tls(TlsCredentials::Shared credentials, const std::string& peer_name);
  /// connected() or failed() follows.
  void connect(const SocketAddress& address);
  /// Starts to receive frames, or continues after a pause. Then it first passes the stored frames
  /// to the owner.
  void receive(ReceiveMode mode);
  /// Sets the frames to accept next. For use inside frame_begins() and frame_ends().
  void set_receive_mode(ReceiveMode mode) { receiver_.set_receive_mode(mode); }

  /// See FrameReceiver.
  void sum_payload(std::span<const uint32_t> run_lengths) { receiver_.sum_payload(run_lengths); }
  std::span<const uint32_t> payload_sums() const { return receiver_.payload_sums(); }

  const TcpSendQueue& queue() const { return queue_; }
  /// Queues a frame; pump() sends it.
  void push(OutFrame frame);
  /// Queues all frames of `other`, which has no socket.
  void take_frames(TcpConnection* other) { queue_.append(&other->queue_); }
  /// Sends queued frames, unless a send is in flight or the socket is not connected yet. Data waits
  /// for its turn in SendScheduler.
  void pump();
  /// For SendScheduler: starts a send of about `bytes_max` bytes and returns how many.
  size_t send_now(size_t bytes_max);
  /// Reclaims the borrowed memory of queued frames; see TcpSendQueue::reclaim(). The connection
  /// fails if the peer holds that of a zero-copy send for longer than `patience`.
  void reclaim_frames(const std::function<bool(const OutFrame&)>& which, Nanos patience);
  /// Reclaims the destination of the payload that is being received. The rest of that payload is
  /// dropped. True: the memory is free now. False: payload_released() follows.
  bool release_payload();

  /// Closes the connection; no frame is delivered afterwards. closed() follows, unless idle() is
  /// true now.
  void begin_close();
  bool idle() const { return !receive_.in_flight() && !send_.in_flight() && !connect_.in_flight(); }
  /// Removes all unsent frames. Only when idle().
  void clear_queue(const Status& why, std::vector<EndedFrame>* ended);
  /// Called at equal intervals. Returns for how many calls each direction has made no progress
  /// although it should.
  struct Stall {
    uint32_t send_ticks = 0;
    uint32_t receive_ticks = 0;
    bool quiet = false;  // it has moved nothing since the last call, and has no unfinished frame
  };
  Stall tick();
  /// Frees the buffers of a quiet message connection. They return with its next frames.
  void rest();

 private:
  Status frame_begins(const FrameHeader& header, std::span<const std::byte> body,
                      std::vector<iovec>* destinations) override;
  Status frame_ends(const FrameHeader& header, std::span<const std::byte> body) override;
  void on_connected(int32_t result);
  void on_received(int32_t result);
  void on_sent(int32_t result);
  void arm_receive();
  size_t low_water_max() const;
  uint64_t receive_progress() const;
  Nanos release_step() const;
  void on_release_step();
  bool has_bytes_to_send() const { return !queue_.empty() || send_.has_unsent(); }
  /// True: the kernel refused only the zero-copy send, so the bytes can be sent normally.
  bool zero_copy_refused(int32_t result);
  /// How much one request may move.
  size_t request_bytes(const SocketRequest& request) const;

  TcpShared* const shared_;
  Fd fd_;
  uint32_t index_;
  Owner* owner_;
  bool closing_ = false;
  SocketAddress address_;

  /// Replaces TcpShared::discard on an I/O thread. Uses no memory until payload is dropped.
  std::unique_ptr<std::byte[]> discard_;
  FrameReceiver receiver_;
  TcpSendQueue queue_;
  msghdr receive_message_{};
  msghdr send_message_{};
  bool zero_copy_;                  // false once the kernel has refused or copied
  bool sending_zero_copy_ = false;  // the send in flight is zero-copy
  bool scheduled_ = false;
  Loop* next_thread_ = nullptr;     // of `send_`, which waits until `receive_` has left this loop
  std::unique_ptr<TlsStream> tls_;  // only the requests use it; null: without TLS
  bool shaking_hands_ = false;
  bool rest_wanted_ = false;    // rest() has cancelled the receive, whose buffer it frees
  uint64_t release_frame_ = 0;  // the frame whose payload is to be released; 0: none
  Stall stall_;

  Timer release_timer_{[this] { on_release_step(); }};  // runs while reclaimed memory is held
  Nanos release_left_{0};                               // of the peer's time to release it
  Timer turn_end_{[this] { pump(); }};

  uint64_t sent_at_tick_ = 0;  // the progress at the last tick()
  uint64_t received_at_tick_ = 0;

  MethodOp<TcpConnection, &TcpConnection::on_connected> connect_{this};
  SocketRequest receive_;
  SocketRequest send_;
};
}  // namespace terrace
