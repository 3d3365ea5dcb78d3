// The frames that wait to be sent on one connection, in order. Tracks which bytes the kernel has
// taken and which operations wait for their memory. Does not use a socket. Thread-confined.
#pragma once
#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <span>
#include <vector>

#include "base/loop/op.h"
#include "base/region.h"
#include "transport/frames/transfer_check.h"
#include "transport/frames/wire_format.h"

namespace terrace {

/// An outgoing frame. It owns header, fragment table and body, and borrows the payload.
struct OutFrame {
  FrameType type = FrameType::message;
  uint64_t tag = 0;
  std::vector<std::byte> head;
  std::vector<iovec> payload;
  size_t payload_bytes = 0;
  Op* op = nullptr;                // done when the payload is free again
  std::vector<RemoteSpan> pinned;  // of an answer to a read: the regions that contain its payload
  uint64_t order = 0;              // position among the frames of all connections
  size_t sent = 0;                 // bytes of head and payload that the kernel has taken
  bool reclaim = false;            // its memory is being reclaimed

  size_t bytes() const { return head.size() + payload_bytes; }
};

/// A frame with `body`. The caller adds the payload that `header` announces.
OutFrame make_frame(const FrameHeader& header, std::span<const RemoteSpan> spans,
                    std::span<const std::byte> body);

/// A frame that left the queue, or that does not borrow memory any more.
struct EndedFrame {
  Op* op = nullptr;
  std::vector<RemoteSpan> pinned;
  bool answered_read = false;  // the whole answer to a read of the peer left the queue
  Status result;
};

class TcpSendQueue {
 public:
  void push(OutFrame frame);
  /// Moves all frames of `other`, which has sent nothing, to the end of this queue.
  void append(TcpSendQueue* other);
  bool empty() const { return frames_.empty(); }
  size_t frames() const { return frames_.size(); }
  /// Order and unsent bytes of the next frame; 0 if the queue is empty.
  uint64_t front_order() const { return frames_.empty() ? 0 : frames_.front().order; }
  size_t front_left() const {
    return frames_.empty() ? 0 : frames_.front().bytes() - frames_.front().sent;
  }
  /// Bytes that the kernel has not taken yet, heads included.
  uint64_t bytes() const { return bytes_; }
  /// The part of bytes() that belongs to write frames.
  uint64_t write_bytes() const { return write_bytes_; }

  /// The next pieces to send, of about `bytes_max` bytes; valid until the queue changes. The kernel
  /// uses their frames until advance().
  std::span<iovec> gather(size_t bytes_max);
  /// The kernel took `count` bytes of the pieces of gather() and uses none of them any more.
  /// Appends the frames that were sent completely to `ended`.
  void advance(size_t count, std::vector<EndedFrame>* ended);

  /// Reclaims the borrowed memory of the frames that `which` selects. Frames that the kernel does
  /// not use end at once. If nothing of a frame was sent, it is removed (kCancelled), or replaced
  /// by an error if it answers a read. If a part was sent, the rest is copied (OK: it will arrive).
  /// Returns whether the kernel uses some of the frames; advance() ends those.
  bool reclaim(const std::function<bool(const OutFrame&)>& which, std::vector<EndedFrame>* ended);
  /// Whether the kernel still uses a frame that reclaim() selected.
  bool reclaiming(const std::function<bool(const OutFrame&)>& which) const;
  /// Whether `op` belongs to a frame that is not being reclaimed.
  bool holds(const Op* op) const;
  /// Whether a frame borrows part of `memory`.
  bool borrows(std::span<const std::byte> memory) const;
  /// Removes all frames. Only while the kernel uses none of them.
  void clear(const Status& why, std::vector<EndedFrame>* ended);

 private:
  void finish_reclaimed(size_t first, std::vector<EndedFrame>* ended);
  void account(const OutFrame& frame, size_t count);

  std::deque<OutFrame> frames_;
  size_t with_kernel_ = 0;  // frames in the pieces of gather()
  uint64_t bytes_ = 0;
  uint64_t write_bytes_ = 0;
  std::vector<iovec> pieces_;
};
}  // namespace terrace
