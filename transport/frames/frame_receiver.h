// The receiving half of a connection, as a state machine without a socket. next_buffers() returns
// the buffers for the next bytes of the stream; received() reports how many bytes arrived. Payload
// is received directly into its destination, and the same receive reads the next frame's header.
// Each header is checked before the sink sees it. Thread-confined.
#pragma once
#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/status.h"
#include "transport/frames/run_sums.h"
#include "transport/frames/wire_format.h"

namespace terrace {

/// The frames that a connection accepts now.
enum class ReceiveMode : uint8_t {
  hello,     // one hello
  hello_ok,  // one hello_ok
  nothing,   // any byte is a protocol error
  paused,    // stores received bytes unparsed and receives no more
  messages,
  data,
  shm,  // messages, and transfers that carry no payload
};

/// Receives the parsed frames, from inside received() only. A non-OK result ends the connection.
class FrameSink {
 public:
  /// Header and body have arrived, and the mode allows the frame. Appends the destinations of the
  /// payload, `payload_bytes` in all. If `destinations` stays empty, the payload is dropped. `body`
  /// is valid during the call.
  virtual Status frame_begins(const FrameHeader& header, std::span<const std::byte> body,
                              std::vector<iovec>* destinations) = 0;
  /// The payload is complete, or dropped. `body` has the same bytes as in frame_begins().
  virtual Status frame_ends(const FrameHeader& header, std::span<const std::byte> body) = 0;

 protected:
  ~FrameSink() = default;
};

class FrameReceiver {
 public:
  /// `discard` takes dropped payload. Its contents are never read, so receivers on one thread may
  /// share it.
  FrameReceiver(FrameSink* sink, std::span<std::byte> discard,
                uint32_t payload_bytes_max = kFramePayloadBytesMax);

  /// Takes effect with the next frame. After `paused`, call received(0) to parse the stored bytes.
  void set_receive_mode(ReceiveMode mode) { mode_ = mode; }
  ReceiveMode mode() const { return mode_; }
  /// Buffers for the next bytes, of about `bytes_max` at most and never empty. Valid until the next
  /// call of any method. Not while paused.
  std::span<iovec> next_buffers(size_t bytes_max);
  /// `count` bytes arrived in the buffers of next_buffers(). Returns the first error of the peer or
  /// the sink; after an error the stream cannot be used any more.
  Status received(size_t count);

  /// Frees the buffers. The next receive of messages gets a small one. Only between frames, and no
  /// receive may be in flight.
  void rest();
  /// Replaces the constructor's `discard`, before the first payload.
  void set_discard(std::span<std::byte> discard) { discard_ = discard; }

  /// Whether a part of a frame has arrived.
  bool mid_frame() const { return state_ != State::header || unparsed_end_ > unparsed_begin_; }
  /// Payload of the current frame that has not arrived.
  size_t payload_left() const { return state_ == State::payload ? payload_left_ : 0; }
  /// Of the current frame, or between frames of the last one.
  const FrameHeader& header() const { return header_; }
  /// Number of the current frame, from 1.
  uint64_t frame_number() const { return frame_number_; }
  /// Drops the rest of the current payload. No receive may be in flight.
  void discard_payload();
  /// For FrameSink::frame_begins(): computes the CRC32C of runs of these lengths while the payload
  /// arrives. Its newest bytes are still in a cache then.
  void sum_payload(std::span<const uint32_t> run_lengths) { sums_.start(run_lengths); }
  /// For an I/O thread, which adds the payload early.
  RunSums* sums() { return &sums_; }
  /// For FrameSink::frame_ends(): one checksum for each run; empty without sum_payload().
  std::span<const uint32_t> payload_sums() const { return sums_.sums(); }

 private:
  enum class State : uint8_t { header, body, payload };
  Status parse();
  Status parse_header();
  Status begin_frame(std::span<const std::byte> body);
  Status end_frame();
  void add_discard_destinations(size_t bytes);
  void advance_payload(size_t count);
  void copy_buffered_payload();
  size_t read_ahead_bytes() const;

  FrameSink* const sink_;
  std::span<std::byte> discard_;
  const uint32_t payload_bytes_max_;
  ReceiveMode mode_ = ReceiveMode::nothing;
  State state_ = State::header;
  bool resting_ = false;  // no bytes of a message have arrived since rest()
  FrameHeader header_;
  uint64_t frame_number_ = 0;

  std::vector<std::byte> read_ahead_;  // bytes [unparsed_begin_, unparsed_end_) are not parsed yet
  size_t unparsed_begin_ = 0;
  size_t unparsed_end_ = 0;
  std::vector<std::byte> body_;  // of the current frame; reused
  size_t body_filled_ = 0;
  std::vector<iovec> destinations_;  // of the current payload; reused
  size_t destination_index_ = 0;     // the first destination that is not full
  size_t payload_left_ = 0;
  RunSums sums_;
  std::vector<iovec> buffers_;
};
}  // namespace terrace
