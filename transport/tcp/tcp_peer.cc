#include "transport/tcp/tcp_peer.h"

#include <algorithm>
#include <tuple>
#include <utility>

#include "base/check.h"
#include "base/limits.h"
#include "transport/frames/peer_status.h"
#include "transport/frames/transfer_check.h"

namespace terrace {
namespace {

// A healthy peer may hold a zero-copy send for a delayed acknowledgement (40 ms or more), a
// retransmission (200 ms or more) or its wait for a CPU. A cancel outlasts these. A quiesce cannot,
// because a client's operation waits for it past its deadline.
constexpr Nanos kCancelPatienceMin = seconds(1);
}  // namespace

TcpPeer::TcpPeer(PeerId id, const SessionSecret& secret, uint32_t connections, TcpShared* shared,
                 Host* host)
    : id_(id),
      secret_(secret),
      connections_(connections),
      shared_(shared),
      host_(host),
      deadline_([this] {
        close(CloseReason::handshake,
              error(StatusCode::kDeadlineExceeded, "the handshake did not end by the deadline"));
      }) {
  shared_->metrics.peers.add();
}

TcpPeer::~TcpPeer() {
  TERRACE_CHECK(state_ == State::finished);
  shared_->metrics.peers.sub();
}

Status TcpPeer::send_message(const Message& message) {
  if (state_ != State::open) return not_connected();
  if (message.body.size() > kBodyBytesMax) {
    return error(StatusCode::kInvalidArgument,
                 "message of " + std::to_string(message.body.size()) + " bytes");
  }
  TcpConnection& connection = *channels_[0].connection;
  if (connection.queue().frames() >= shared_->options.message_queue_max ||
      connection.queue().bytes() >= shared_->options.send_queue_bytes_max) {
    return error(StatusCode::kResourceExhausted, "the peer does not read its messages");
  }
  connection.push(make_frame({.type = FrameType::message,
                              .kind = message.kind,
                              .tag = message.tag,
                              .body_bytes = static_cast<uint32_t>(message.body.size())},
                             {}, message.body));
  if (message.urgent) shared_->urgent_until = shared_->loop->now() + shared_->options.urgent_time;
  shared_->metrics.messages_out.add();
  schedule_pump();
  return ok_status();
}

Status TcpPeer::write(const Transport::Write& write, Op* op) {
  if (state_ != State::open) return not_connected();
  std::vector<iovec> payload;
  const size_t bytes = copy_pieces(write.from, &payload);
  TERRACE_RETURN_IF_ERROR(
      check_transfer(write.targets, payload.size(), bytes, shared_->options.payload_bytes_max));
  const size_t table = write.targets.size() * kRemoteSpanBytes;
  if (write.body.size() > kBodyBytesMax - table) {
    return error(StatusCode::kInvalidArgument, "the body of a write is too long");
  }
  const uint64_t queued = queued_bytes();
  if (queued > 0 && queued + bytes > shared_->options.send_queue_bytes_max) {
    return error(StatusCode::kResourceExhausted, "the peer's send queue is full");
  }
  TERRACE_RETURN_IF_ERROR(expect_data_connections());
  OutFrame frame = make_frame({.type = FrameType::write,
                               .kind = static_cast<uint16_t>(write.targets.size()),
                               .tag = write.tag,
                               .body_bytes = static_cast<uint32_t>(table + write.body.size()),
                               .payload_bytes = static_cast<uint32_t>(bytes),
                               .immediate = write.immediate},
                              write.targets, write.body);
  frame.payload = std::move(payload);
  frame.payload_bytes = bytes;
  frame.op = op;
  shared_->peer_of_op[op] = id_;
  Channel* const channel = least_busy_data_channel();
  channel->carried += bytes;
  channel->connection->push(std::move(frame));
  schedule_pump();
  return ok_status();
}

Status TcpPeer::read(const Transport::Read& read, Op* op) {
  if (state_ != State::open) return not_connected();
  PendingRead pending;
  pending.op = op;
  pending.tag = read.tag;
  pending.bytes = copy_pieces(read.into, &pending.into);
  TERRACE_RETURN_IF_ERROR(check_transfer(read.sources, pending.into.size(), pending.bytes));
  if (pending.bytes == 0) return error(StatusCode::kInvalidArgument, "a read without bytes");
  if (reads_outstanding_ >= kReadsOutstandingMax) {
    return error(StatusCode::kResourceExhausted,
                 std::to_string(kReadsOutstandingMax) + " reads are outstanding");
  }
  TERRACE_RETURN_IF_ERROR(expect_data_connections());
  shared_->peer_of_op[op] = id_;
  Channel* channel = least_busy_data_channel();
  channel->connection->push(
      make_frame({.type = FrameType::read,
                  .kind = static_cast<uint16_t>(read.sources.size()),
                  .tag = read.tag,
                  .body_bytes = static_cast<uint32_t>(read.sources.size() * kRemoteSpanBytes),
                  .immediate = static_cast<uint32_t>(pending.bytes)},
                 read.sources, {}));
  channel->carried += pending.bytes;
  channel->reads.push_back(std::move(pending));
  ++reads_outstanding_;
  schedule_pump();
  return ok_status();
}

/// The connection with the shortest queue. Of equal ones it is the one with the fewest reads,
/// because their answers will arrive there. Then it is the one that has carried the least: each has
/// a thread at the peer, and the busiest of them limits the session.
TcpPeer::Channel* TcpPeer::least_busy_data_channel() {
  const auto load_of = [](const Channel& channel) {
    return std::tuple(channel.connection->queue().bytes(), channel.reads.size(), channel.carried);
  };
  return &*std::ranges::min_element(channels_.begin() + 1, channels_.end(), {}, load_of);
}

Op* TcpPeer::forget(Op* op) {
  if (op != nullptr) shared_->peer_of_op.erase(op);
  return op;
}

void TcpPeer::cancel(Op* op) {
  for (Channel& channel : channels_) {
    for (PendingRead& read : channel.reads) {
      if (read.op != op) continue;
      const bool coming = &read == &channel.reads.front() &&
                          channel.incoming.type == FrameType::read_data &&
                          !channel.incoming.dropped;
      if (coming) {
        read.cancel = true;
        if (!channel.connection->release_payload()) return;
        channel.incoming.dropped = true;
      }
      read.op = nullptr;
      read.into.clear();
      shared_->loop->defer(forget(op), StatusCode::kCancelled);
      return;
    }
    if (channel.connection->queue().holds(op)) {
      defer_completions_ = true;
      channel.connection->reclaim_frames(
          [op](const OutFrame& frame) { return frame.op == op; },
          std::max(shared_->options.zero_copy_release_timeout, kCancelPatienceMin));
      defer_completions_ = false;
      return;
    }
  }
}

void TcpPeer::quiesce(uint64_t tag, Op* op) {
  for (Channel& channel : channels_) {
    Incoming& incoming = channel.incoming;
    if (incoming.type == FrameType::write && incoming.tag == tag && !incoming.dropped) {
      incoming.dropped = true;
      incoming.releasing = !channel.connection->release_payload();
      if (!incoming.releasing) unpin(&incoming);
    }
    defer_completions_ = true;
    channel.connection->reclaim_frames(
        [tag](const OutFrame& frame) {
          return frame.type == FrameType::read_data && frame.tag == tag;
        },
        shared_->options.zero_copy_release_timeout);
    defer_completions_ = false;
  }
  if (may_access_memory(tag)) {
    quiesces_.push_back({.tag = tag, .op = op});
  } else {
    shared_->loop->defer(op, ok_status());
  }
}

bool TcpPeer::may_access_memory(uint64_t tag) const {
  return std::any_of(channels_.begin(), channels_.end(), [tag](const Channel& channel) {
    return (channel.incoming.releasing && channel.incoming.tag == tag) ||
           channel.connection->queue().reclaiming([tag](const OutFrame& frame) {
             return frame.type == FrameType::read_data && frame.tag == tag;
           });
  });
}

void TcpPeer::complete_quiesces() {
  std::erase_if(quiesces_, [this](const Quiesce& quiesce) {
    if (may_access_memory(quiesce.tag)) return false;
    shared_->loop->defer(quiesce.op, ok_status());
    return true;
  });
}

void TcpPeer::payload_released(TcpConnection* connection) {
  Channel& channel = channels_[connection->index()];
  Incoming& incoming = channel.incoming;
  if (incoming.releasing) {
    incoming.releasing = false;
    unpin(&incoming);
  }
  if (!channel.reads.empty() && channel.reads.front().cancel) {
    PendingRead& read = channel.reads.front();
    read.cancel = false;
    read.into.clear();
    incoming.dropped = true;
    Op* const op = forget(std::exchange(read.op, nullptr));
    if (op != nullptr) shared_->loop->defer(op, StatusCode::kCancelled);
  }
  complete_quiesces();
}

void TcpPeer::frames_ended(std::span<EndedFrame> ended) {
  for (EndedFrame& frame : ended) {
    shared_->regions.unpin(frame.pinned);
    if (frame.answered_read) --reads_serving_;
    if (frame.op == nullptr) continue;
    forget(frame.op);
    if (defer_completions_) {
      shared_->loop->defer(frame.op, std::move(frame.result));
    } else {
      frame.op->done(std::move(frame.result));
    }
  }
  complete_quiesces();
}

uint64_t TcpPeer::queued_bytes() const {
  uint64_t bytes = 0;
  for (const Channel& channel : channels_) bytes += channel.connection->queue().write_bytes();
  return bytes;
}

bool TcpPeer::borrows(std::span<const std::byte> memory) const {
  return std::any_of(channels_.begin(), channels_.end(), [memory](const Channel& channel) {
    if (channel.connection->queue().borrows(memory)) return true;
    return std::any_of(channel.reads.begin(), channel.reads.end(),
                       [memory](const PendingRead& read) { return overlaps(read.into, memory); });
  });
}

void TcpPeer::schedule_pump() {
  host_->schedule_pump(this);
  host_->schedule_ticks(this);
}

void TcpPeer::pump_messages() {
  channels_[0].connection->pump();
}

void TcpPeer::pump_data() {
  for (size_t i = 1; i < channels_.size(); ++i) channels_[i].connection->pump();
}

void TcpPeer::failed(TcpConnection* connection, CloseReason reason, Status why) {
  const std::string text =
      "connection " + std::to_string(connection->index()) + ": " + why.message();
  close(reason,
        awaits_data_connections() ? data_connections_failed(text) : error(why.code(), text));
}

void TcpPeer::close(CloseReason reason, Status why) {
  if (state_ == State::closing || state_ == State::finished) return;
  state_ = State::closing;
  why_ = std::move(why);
  shared_->loop->disarm(&deadline_);
  shared_->metrics.closes[static_cast<size_t>(reason)].add();
  for (Channel& channel : channels_) channel.connection->begin_close();
  if (drained()) host_->schedule_finish(this);
}

bool TcpPeer::drained() const {
  return state_ == State::closing &&
         std::all_of(channels_.begin(), channels_.end(),
                     [](const Channel& l) { return l.connection->idle(); });
}

void TcpPeer::closed(TcpConnection*) {
  if (drained()) host_->schedule_finish(this);
}

void TcpPeer::finish() {
  TERRACE_CHECK(drained());
  state_ = State::finished;
  const Status gone = error(StatusCode::kUnavailable, "the peer was closed: " + why_.message());
  std::vector<EndedFrame> ended;
  for (Channel& channel : channels_) {
    channel.connection->clear_queue(gone, &ended);
    unpin(&channel.incoming);
  }
  for (EndedFrame& frame : ended) {
    shared_->regions.unpin(frame.pinned);
    if (frame.op != nullptr) forget(frame.op)->done(gone);
  }
  for (Channel& channel : channels_) {
    for (PendingRead& read : std::exchange(channel.reads, {})) {
      if (read.op != nullptr) forget(read.op)->done(gone);
    }
  }
  for (const Quiesce& quiesce : std::exchange(quiesces_, {})) quiesce.op->done(ok_status());
  const bool late = why_.code() == StatusCode::kDeadlineExceeded;
  end_connect(late ? why_ : gone);
  if (was_open_) shared_->handler->on_peer_closed(id_, why_);
}

bool TcpPeer::tick(Nanos interval) {
  if (awaits_data_connections()) tick_data_connections(interval);
  if (state_ != State::open) return true;
  bool quiet = reads_outstanding_ == 0 && !awaits_data_connections();
  for (Channel& channel : channels_) {
    const TcpConnection::Stall stall = channel.connection->tick();
    if (stall.send_ticks * interval > shared_->options.send_stall_timeout) {
      close(CloseReason::stalled, error(StatusCode::kUnavailable, "the peer stopped reading"));
      return true;
    }
    if (stall.receive_ticks * interval > shared_->options.receive_stall_timeout) {
      close(CloseReason::stalled,
            error(StatusCode::kUnavailable, "the peer stopped in the middle of a frame"));
      return true;
    }
    quiet = quiet && stall.quiet;
  }
  if (quiet) channels_[0].connection->rest();
  return !quiet;
}
}  // namespace terrace
