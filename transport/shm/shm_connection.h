// One unix-domain stream socket that carries frames both ways, and file descriptors with them.
// Handles frames, not peers. Thread-confined to the loop.
#pragma once
#include <sys/socket.h>

#include <array>
#include <deque>
#include <memory>
#include <span>
#include <vector>

#include "base/loop/loop.h"
#include "base/system/handle.h"
#include "transport/frames/close_reason.h"
#include "transport/frames/frame_receiver.h"
#include "transport/frames/socket_address.h"

namespace terrace {

/// A path, or a name in the abstract namespace after a leading '@'. kInvalidArgument: empty, or
/// longer than the kernel accepts (107 bytes).
StatusOr<SocketAddress> parse_unix_address(const std::string& name);

class ShmConnection final : private FrameSink {
 public:
  static constexpr size_t kDescriptorsMax = 4;  // with one frame

  /// Not called from inside a method of the connection, except for receive().
  class Owner {
   public:
    /// A frame has arrived; it has no payload. A non-OK result closes the connection.
    virtual Status frame_arrived(ShmConnection* connection, const FrameHeader& header,
                                 std::span<const std::byte> body) = 0;
    virtual void connected(ShmConnection* connection) = 0;
    /// The connection failed. The owner calls begin_close().
    virtual void failed(ShmConnection* connection, CloseReason reason, Status why) = 0;
    /// After begin_close(): the kernel does not use memory of this side any more.
    virtual void closed(ShmConnection* connection) = 0;

   protected:
    ~Owner() = default;
  };

  /// Without `takes_descriptors` the kernel drops the descriptors that a peer sends.
  ShmConnection(Loop* loop, Fd socket, bool takes_descriptors, Owner* owner);
  ~ShmConnection();
  void set_owner(Owner* owner) { owner_ = owner; }
  /// From the next receive on. Any descriptor but that of a memory file closes the connection.
  void take_descriptors() { takes_descriptors_ = true; }

  /// connected() or failed() follows.
  void connect(const SocketAddress& address);
  /// Starts to receive frames, or continues after a pause. Then it first passes the stored frames
  /// to the owner.
  void receive(ReceiveMode mode);
  /// For use inside frame_arrived().
  void set_receive_mode(ReceiveMode mode) { receiver_.set_receive_mode(mode); }
  /// Queues a frame with descriptors; flush() sends it. The descriptors are closed once they are
  /// sent.
  void push(const FrameHeader& header, std::span<const std::byte> body, std::vector<Fd> files = {});
  void flush();
  size_t queued_bytes() const { return queued_; }
  /// The time since which the peer has read none of the queued bytes; the present if nothing is
  /// queued.
  Nanos stalled_since() const { return queued_ == 0 ? loop_->now() : progress_; }
  /// Whether the peer has closed the socket, even if earlier bytes of it were not received yet.
  bool peer_closed() const;
  /// The next received descriptor, or null.
  Fd take_descriptor();
  /// The user of the peer's process. kInternal.
  StatusOr<uid_t> peer_user() const;

  /// Closes the connection; no frame is delivered afterwards. closed() follows, unless idle() is
  /// true now.
  void begin_close();
  bool idle() const { return !receive_.in_flight() && !send_.in_flight() && !connect_.in_flight(); }

 private:
  static constexpr size_t kControlBytes = CMSG_SPACE(kDescriptorsMax * sizeof(int));
  /// Frames that one send takes, and the descriptors of the first of them.
  struct Batch {
    std::vector<std::byte> bytes;
    std::vector<Fd> files;
  };
  Status frame_begins(const FrameHeader& header, std::span<const std::byte> body,
                      std::vector<iovec>* destinations) override;
  Status frame_ends(const FrameHeader& header, std::span<const std::byte> body) override;
  void on_connected(int32_t result);
  void on_received(int32_t result);
  void on_sent(int32_t result);
  void arm_receive();
  Status keep_descriptors();
  void attach_files();

  Loop* const loop_;
  const Fd fd_;
  bool takes_descriptors_;
  Owner* owner_;
  bool closing_ = false;
  SocketAddress address_;
  std::array<std::byte, 1> discard_{};
  FrameReceiver receiver_;
  std::deque<Batch> batches_;
  size_t sent_ = 0;    // of the first batch
  size_t queued_ = 0;  // bytes of all of them
  Nanos progress_{0};  // when the peer last read bytes, or the queue became non-empty
  std::deque<Fd> descriptors_;
  iovec send_piece_{};
  msghdr receive_message_{};
  msghdr send_message_{};
  alignas(cmsghdr) std::array<std::byte, kControlBytes> receive_control_{};
  alignas(cmsghdr) std::array<std::byte, kControlBytes> send_control_{};

  MethodOp<ShmConnection, &ShmConnection::on_connected> connect_{this};
  MethodOp<ShmConnection, &ShmConnection::on_received> receive_{this};
  MethodOp<ShmConnection, &ShmConnection::on_sent> send_{this};
};
}  // namespace terrace
