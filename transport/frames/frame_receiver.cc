#include "transport/frames/frame_receiver.h"

#include <algorithm>
#include <cstring>
#include <string>

#include "base/check.h"
#include "base/limits.h"
#include "transport/frames/shm_format.h"

namespace terrace {
namespace {

constexpr size_t kPiecesPerReceiveMax = 256;
constexpr size_t kMessageReadAheadBytes = 32 * kKiB;  // many small messages in one receive
constexpr size_t kRestingReadAheadBytes = kKiB;
constexpr size_t kDataReadAheadBytesMax = 8 * kKiB;
constexpr size_t kDataReadAheadBytesFirst = 512;
constexpr size_t kBodyKeptBytesMax = 256 * kKiB;

Status invalid_frame(const FrameHeader& header, const char* why) {
  return error(StatusCode::kInvalidArgument,
               "frame of type " + std::to_string(static_cast<int>(header.type)) + ": " + why);
}

Status check_spans(const FrameHeader& header) {
  if (header.kind > kFramesFragmentsMax) return invalid_frame(header, "too many fragments");
  if (header.kind * kRemoteSpanBytes > header.body_bytes) {
    return invalid_frame(header, "fragment table longer than the body");
  }
  return ok_status();
}

/// Checks the frames that only a shared-memory session has.
Status check_shm_shape(const FrameHeader& header) {
  if (header.payload_bytes != 0) return invalid_frame(header, "payload over shared memory");
  switch (header.type) {
    case FrameType::shm_write:
    case FrameType::shm_read:
    case FrameType::shm_read_data:
      return ok_status();
    case FrameType::shm_map:
      if (header.body_bytes != kShmFileRangeBytes) return invalid_frame(header, "bad size");
      return ok_status();
    default:
      return header.body_bytes != 0 ? invalid_frame(header, "bad size") : ok_status();
  }
}

/// Checks the header alone, before any memory is allocated for the frame.
Status check_shape(const FrameHeader& header, ReceiveMode mode) {
  const bool messages = mode == ReceiveMode::messages || mode == ReceiveMode::shm;
  const bool data = mode == ReceiveMode::data;
  const bool has_payload = header.payload_bytes != 0;
  switch (header.type) {
    case FrameType::hello:
      if (mode != ReceiveMode::hello) return invalid_frame(header, "not allowed now");
      if (header.body_bytes != kHelloBytes || has_payload) return invalid_frame(header, "bad size");
      return ok_status();
    case FrameType::hello_ok:
      if (mode != ReceiveMode::hello_ok) return invalid_frame(header, "not allowed now");
      if (header.body_bytes != 0 || has_payload) return invalid_frame(header, "bad size");
      return ok_status();
    case FrameType::message:
      if (!messages) return invalid_frame(header, "not allowed now");
      return has_payload ? invalid_frame(header, "a message has no payload") : ok_status();
    case FrameType::write:
      if (!data) return invalid_frame(header, "not allowed now");
      return check_spans(header);
    case FrameType::read:
      if (!data) return invalid_frame(header, "not allowed now");
      if (has_payload || header.kind == 0 || header.immediate > kFramePayloadBytesMax ||
          header.body_bytes != header.kind * kRemoteSpanBytes) {
        return invalid_frame(header, "bad size");
      }
      return check_spans(header);
    case FrameType::read_data:
      if (!data) return invalid_frame(header, "not allowed now");
      return header.body_bytes != 0 || !has_payload ? invalid_frame(header, "bad size")
                                                    : ok_status();
    case FrameType::read_error:
      if (!data) return invalid_frame(header, "not allowed now");
      if (header.body_bytes != 0 || has_payload || header.immediate == 0) {
        return invalid_frame(header, "bad size or code");
      }
      return ok_status();
    case FrameType::shm_write:
    case FrameType::shm_read:
    case FrameType::shm_read_data:
    case FrameType::shm_read_error:
    case FrameType::shm_done:
    case FrameType::shm_cancel:
    case FrameType::shm_map:
    case FrameType::shm_unmap:
      return mode == ReceiveMode::shm ? check_shm_shape(header)
                                      : invalid_frame(header, "not allowed now");
  }
  return invalid_frame(header, "unknown type");
}
}  // namespace

FrameReceiver::FrameReceiver(FrameSink* sink, std::span<std::byte> discard,
                             uint32_t payload_bytes_max)
    : sink_(sink), discard_(discard), payload_bytes_max_(payload_bytes_max) {
  TERRACE_CHECK(!discard.empty());
}

/// Bytes to read beyond the current payload. A data connection reads only the next header and a
/// body as long as the last one, because payload that arrives in this buffer has to be copied
/// again.
size_t FrameReceiver::read_ahead_bytes() const {
  if (mode_ == ReceiveMode::messages && resting_) return kRestingReadAheadBytes;
  if (mode_ == ReceiveMode::messages || mode_ == ReceiveMode::shm) return kMessageReadAheadBytes;
  if (frame_number_ <= 1) return kDataReadAheadBytesFirst;
  return std::min(kFrameHeaderBytes + header_.body_bytes, kDataReadAheadBytesMax);
}

std::span<iovec> FrameReceiver::next_buffers(size_t bytes_max) {
  TERRACE_CHECK(mode_ != ReceiveMode::paused && bytes_max > 0);
  buffers_.clear();
  if (state_ == State::body) {
    buffers_.push_back(
        {body_.data() + body_filled_, std::min(body_.size() - body_filled_, bytes_max)});
    return buffers_;
  }
  if (state_ == State::payload) {
    size_t room = bytes_max;
    for (size_t i = destination_index_; i < destinations_.size(); ++i) {
      if (room == 0 || buffers_.size() == kPiecesPerReceiveMax) return buffers_;
      const size_t bytes = std::min(destinations_[i].iov_len, room);
      buffers_.push_back({destinations_[i].iov_base, bytes});
      room -= bytes;
      if (bytes < destinations_[i].iov_len) return buffers_;
    }
  }
  if (unparsed_begin_ > 0) {
    std::memmove(read_ahead_.data(), read_ahead_.data() + unparsed_begin_,
                 unparsed_end_ - unparsed_begin_);
    unparsed_end_ -= unparsed_begin_;
    unparsed_begin_ = 0;
  }
  const size_t ahead = std::max(read_ahead_bytes(), unparsed_end_ + kFrameHeaderBytes);
  if (read_ahead_.size() < ahead) read_ahead_.resize(ahead);
  buffers_.push_back({read_ahead_.data() + unparsed_end_, ahead - unparsed_end_});
  return buffers_;
}

void FrameReceiver::rest() {
  TERRACE_CHECK(!mid_frame());
  resting_ = true;
  unparsed_begin_ = 0;
  unparsed_end_ = 0;
  std::vector<std::byte>().swap(read_ahead_);
  std::vector<std::byte>().swap(body_);
}

Status FrameReceiver::received(size_t count) {
  if (count > 0 && mode_ == ReceiveMode::messages) resting_ = false;
  if (state_ == State::body) {
    TERRACE_CHECK(count <= body_.size() - body_filled_);
    body_filled_ += count;
    return parse();
  }
  if (state_ == State::payload) {
    const size_t placed = std::min(count, payload_left_);
    advance_payload(placed);
    count -= placed;
  }
  unparsed_end_ += count;
  TERRACE_CHECK(unparsed_end_ <= read_ahead_.size());
  return parse();
}

Status FrameReceiver::parse() {
  while (true) {
    switch (state_) {
      case State::header:
        if (mode_ == ReceiveMode::paused || unparsed_end_ - unparsed_begin_ < kFrameHeaderBytes) {
          if (mode_ == ReceiveMode::nothing && unparsed_end_ > unparsed_begin_) {
            return error(StatusCode::kInvalidArgument, "bytes before the handshake has ended");
          }
          return ok_status();
        }
        TERRACE_RETURN_IF_ERROR(parse_header());
        break;
      case State::body:
        if (body_filled_ < body_.size()) return ok_status();
        TERRACE_RETURN_IF_ERROR(begin_frame(body_));
        break;
      case State::payload:
        copy_buffered_payload();
        if (payload_left_ > 0) return ok_status();
        TERRACE_RETURN_IF_ERROR(end_frame());
        break;
    }
  }
}

/// If the whole body has arrived and no payload follows, the sink gets the body without a copy.
Status FrameReceiver::parse_header() {
  TERRACE_ASSIGN_OR_RETURN(
      header_,
      decode_header(std::span(read_ahead_).subspan(unparsed_begin_).first<kFrameHeaderBytes>(),
                    payload_bytes_max_));
  TERRACE_RETURN_IF_ERROR(check_shape(header_, mode_));
  ++frame_number_;
  unparsed_begin_ += kFrameHeaderBytes;
  const std::span<const std::byte> here =
      std::span(read_ahead_)
          .subspan(unparsed_begin_,
                   std::min<size_t>(unparsed_end_ - unparsed_begin_, header_.body_bytes));
  if (here.size() == header_.body_bytes && header_.payload_bytes == 0) {
    TERRACE_RETURN_IF_ERROR(begin_frame(here));
    TERRACE_RETURN_IF_ERROR(sink_->frame_ends(header_, here));
    unparsed_begin_ += here.size();
    state_ = State::header;
    return ok_status();
  }
  body_.resize(header_.body_bytes);
  if (!here.empty()) std::memcpy(body_.data(), here.data(), here.size());
  body_filled_ = here.size();
  unparsed_begin_ += here.size();
  state_ = State::body;
  return ok_status();
}

Status FrameReceiver::begin_frame(std::span<const std::byte> body) {
  destinations_.clear();
  destination_index_ = 0;
  payload_left_ = header_.payload_bytes;
  sums_.start({});
  TERRACE_RETURN_IF_ERROR(sink_->frame_begins(header_, body, &destinations_));
  if (destinations_.empty()) add_discard_destinations(payload_left_);
  size_t total = 0;
  for (const iovec& destination : destinations_) total += destination.iov_len;
  TERRACE_CHECK(total == payload_left_);
  state_ = State::payload;
  return ok_status();
}

Status FrameReceiver::end_frame() {
  state_ = State::header;
  Status status = sink_->frame_ends(header_, body_);
  if (body_.capacity() > kBodyKeptBytesMax) std::vector<std::byte>().swap(body_);
  return status;
}

void FrameReceiver::add_discard_destinations(size_t bytes) {
  while (bytes > 0) {
    const size_t piece = std::min(bytes, discard_.size());
    destinations_.push_back({discard_.data(), piece});
    bytes -= piece;
  }
}

void FrameReceiver::advance_payload(size_t count) {
  payload_left_ -= count;
  while (count > 0) {
    iovec& destination = destinations_[destination_index_];
    const size_t bytes = std::min(count, destination.iov_len);
    sums_.add({static_cast<const std::byte*>(destination.iov_base), bytes});
    destination.iov_base = static_cast<std::byte*>(destination.iov_base) + bytes;
    destination.iov_len -= bytes;
    count -= bytes;
    if (destination.iov_len == 0) ++destination_index_;
  }
}

/// Copies the payload that arrived in the read-ahead buffer together with its header.
void FrameReceiver::copy_buffered_payload() {
  while (payload_left_ > 0 && unparsed_begin_ < unparsed_end_) {
    const iovec& destination = destinations_[destination_index_];
    const size_t bytes = std::min(unparsed_end_ - unparsed_begin_, destination.iov_len);
    std::memcpy(destination.iov_base, read_ahead_.data() + unparsed_begin_, bytes);
    unparsed_begin_ += bytes;
    advance_payload(bytes);
  }
  if (unparsed_begin_ == unparsed_end_) unparsed_begin_ = unparsed_end_ = 0;
}

void FrameReceiver::discard_payload() {
  if (state_ != State::payload) return;
  sums_.start({});
  destinations_.clear();
  destination_index_ = 0;
  add_discard_destinations(payload_left_);
}
}  // namespace terrace
