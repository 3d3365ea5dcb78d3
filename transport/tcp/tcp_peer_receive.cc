// The receiving half of TcpPeer. FrameReceiver has checked the shape of each frame. This file
// checks every span and every answer against the state of the session.
#include <string>
#include <utility>

#include "base/check.h"
#include "base/limits.h"
#include "transport/frames/peer_status.h"
#include "transport/tcp/tcp_peer.h"

namespace terrace {
namespace {

// A correct peer has at most kReadsOutstandingMax reads. It may receive an answer before this side
// learns that the last byte was sent, so twice as many are allowed.
constexpr uint32_t kReadsServingMax = 2 * TcpPeer::kReadsOutstandingMax;

}  // namespace

Status TcpPeer::still_open() const {
  return state_ == State::open ? ok_status() : Status(StatusCode::kUnavailable);
}

Status TcpPeer::frame_begins(TcpConnection* connection, const FrameHeader& header,
                             std::span<const std::byte> body, std::vector<iovec>* destinations) {
  Channel* channel = &channels_[connection->index()];
  switch (header.type) {
    case FrameType::hello_ok:
      return hello_answered(connection);
    case FrameType::message:
      return message_begins(header, body);
    case FrameType::write:
      return write_begins(channel, header, body, destinations);
    case FrameType::read:
      return read_requested(channel, header, body);
    case FrameType::read_data:
      return read_data_begins(channel, header, destinations);
    case FrameType::read_error:
      return read_refused(channel, header);
    default:
      break;
  }
  return protocol_error("a frame that is not allowed now");
}

Status TcpPeer::frame_ends(TcpConnection* connection, const FrameHeader& header,
                           std::span<const std::byte> body) {
  Channel* channel = &channels_[connection->index()];
  if (header.type == FrameType::write) return write_ends(channel, header, body);
  if (header.type == FrameType::read_data) return read_data_ends(channel, header);
  return ok_status();
}

Status TcpPeer::message_begins(const FrameHeader& header, std::span<const std::byte> body) {
  shared_->metrics.messages_in.add();
  shared_->handler->on_message(id_, {.kind = header.kind, .tag = header.tag, .body = body});
  return still_open();
}

IncomingWrite TcpPeer::incoming_write(const Channel& channel, const FrameHeader& header,
                                      std::span<const std::byte> body) const {
  return {.tag = header.tag,
          .immediate = header.immediate,
          .targets = channel.incoming.targets,
          .body = body.subspan(header.kind * kRemoteSpanBytes),
          .bytes = header.payload_bytes,
          .run_crcs = channel.connection->payload_sums()};
}

Status TcpPeer::write_begins(Channel* channel, const FrameHeader& header,
                             std::span<const std::byte> body, std::vector<iovec>* destinations) {
  Incoming& incoming = channel->incoming;
  TERRACE_CHECK(!incoming.pinned);
  incoming.targets.resize(header.kind);
  incoming.dropped = false;
  TERRACE_RETURN_IF_ERROR(decode_spans(body, incoming.targets, header.payload_bytes));
  Status resolved = shared_->regions.resolve(incoming.targets, destinations);
  // The owner quiesced the operation and removed the region while this frame was on its way.
  if (!resolved.ok() && resolved.code() != StatusCode::kNotFound) return resolved;
  if (resolved.ok()) {
    shared_->regions.pin(incoming.targets);
    incoming.pinned = true;
    shared_->crc_runs.clear();
    IncomingWrite write = incoming_write(*channel, header, body);
    write.destinations = destinations;
    const bool wanted = shared_->handler->accept_write(id_, write, &shared_->crc_runs);
    TERRACE_RETURN_IF_ERROR(still_open());
    if (!wanted) unpin(&incoming);
    if (wanted) channel->connection->sum_payload(shared_->crc_runs);
  }
  if (!incoming.pinned) {
    destinations->clear();
    incoming.dropped = true;
    shared_->metrics.writes_dropped.add();
  }
  incoming.type = FrameType::write;
  incoming.tag = header.tag;
  return ok_status();
}

Status TcpPeer::write_ends(Channel* channel, const FrameHeader& header,
                           std::span<const std::byte> body) {
  Incoming& incoming = channel->incoming;
  unpin(&incoming);
  incoming.type = FrameType::message;
  incoming.releasing = false;
  if (!std::exchange(incoming.dropped, false)) {
    shared_->handler->on_write(id_, incoming_write(*channel, header, body));
  }
  return still_open();
}

void TcpPeer::unpin(Incoming* incoming) {
  if (std::exchange(incoming->pinned, false)) shared_->regions.unpin(incoming->targets);
}

Status TcpPeer::read_requested(Channel* channel, const FrameHeader& header,
                               std::span<const std::byte> body) {
  if (++reads_serving_ > kReadsServingMax) {
    return error(StatusCode::kResourceExhausted, "the peer has too many reads outstanding");
  }
  spans_.resize(header.kind);
  TERRACE_RETURN_IF_ERROR(decode_spans(body, spans_, header.immediate));
  std::vector<iovec> payload;
  Status status = shared_->regions.resolve(spans_, &payload);
  if (status.code() == StatusCode::kOutOfRange) return status;
  if (status.ok()) {
    shared_->regions.pin(spans_);
    std::vector<RemoteSpan> pinned(spans_.begin(), spans_.end());
    status = shared_->handler->accept_read(id_, header.tag, pinned);
    if (status.ok() && state_ == State::open) {
      OutFrame frame = make_frame(
          {.type = FrameType::read_data, .tag = header.tag, .payload_bytes = header.immediate}, {},
          {});
      frame.payload = std::move(payload);
      frame.payload_bytes = header.immediate;
      frame.pinned = std::move(pinned);
      channel->connection->push(std::move(frame));
      schedule_pump();
      return ok_status();
    }
    shared_->regions.unpin(pinned);
    TERRACE_RETURN_IF_ERROR(still_open());
  }
  channel->connection->push(make_frame({.type = FrameType::read_error,
                                        .tag = header.tag,
                                        .immediate = static_cast<uint32_t>(status.code())},
                                       {}, {}));
  schedule_pump();
  return ok_status();
}

Status TcpPeer::read_data_begins(Channel* channel, const FrameHeader& header,
                                 std::vector<iovec>* destinations) {
  if (channel->reads.empty()) return protocol_error("an answer to an unknown read");
  const PendingRead& read = channel->reads.front();
  if (read.tag != header.tag || header.payload_bytes > read.bytes - read.received) {
    return protocol_error("an answer to another read, or one that is too long");
  }
  channel->incoming.type = FrameType::read_data;
  channel->incoming.tag = header.tag;
  channel->incoming.dropped = read.op == nullptr || read.cancel;
  if (channel->incoming.dropped) return ok_status();
  size_t skip = read.received;
  size_t room = header.payload_bytes;
  for (const iovec& piece : read.into) {
    const size_t skipped = std::min(skip, piece.iov_len);
    skip -= skipped;
    const size_t bytes = std::min(piece.iov_len - skipped, room);
    if (bytes == 0) continue;
    destinations->push_back({static_cast<std::byte*>(piece.iov_base) + skipped, bytes});
    room -= bytes;
  }
  return ok_status();
}

Status TcpPeer::read_data_ends(Channel* channel, const FrameHeader& header) {
  channel->incoming.type = FrameType::message;
  channel->incoming.dropped = false;
  PendingRead& read = channel->reads.front();
  read.received += header.payload_bytes;
  if (read.received < read.bytes) return ok_status();
  Op* const op = forget(read.op);
  channel->reads.pop_front();
  --reads_outstanding_;
  if (op != nullptr) op->done(ok_status());
  return still_open();
}

Status TcpPeer::read_refused(Channel* channel, const FrameHeader& header) {
  if (channel->reads.empty() || channel->reads.front().tag != header.tag) {
    return protocol_error("an answer to an unknown read");
  }
  Op* const op = forget(channel->reads.front().op);
  channel->reads.pop_front();
  --reads_outstanding_;
  const StatusCode code = status_code_of(static_cast<int32_t>(header.immediate));
  if (op != nullptr) op->done(error(code, "the peer refused the read"));
  return still_open();
}
}  // namespace terrace
