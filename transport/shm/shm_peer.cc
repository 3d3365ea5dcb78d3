#include "transport/shm/shm_peer.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/limits.h"
#include "transport/frames/peer_status.h"
#include "transport/frames/transfer_check.h"

namespace terrace {
namespace {

FrameHeader header_of(FrameType type, uint64_t tag, size_t body_bytes, uint32_t immediate = 0) {
  return {.type = type,
          .tag = tag,
          .body_bytes = static_cast<uint32_t>(body_bytes),
          .immediate = immediate};
}
}  // namespace

ShmPeer::ShmPeer(PeerId id, ShmShared* shared, Host* host) : id_(id), shared_(shared), host_(host) {
  shared_->metrics.peers.add();
}

void ShmPeer::expire() {
  close(CloseReason::handshake,
        error(StatusCode::kDeadlineExceeded, "the handshake did not end by the deadline"));
}

ShmPeer::~ShmPeer() {
  TERRACE_CHECK(state_ == State::finished);
  shared_->metrics.peers.sub();
}

Status ShmPeer::connect(const SocketAddress& address, uid_t node_user,
                        const std::array<std::byte, 16>& secret, Nanos deadline, Op* op) {
  Fd socket(::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0));
  if (!socket) {
    state_ = State::finished;
    return error(StatusCode::kResourceExhausted, errno_status(errno, "unix socket").message());
  }
  node_user_ = node_user;
  secret_ = secret;
  connect_op_ = op;
  connection_ = std::make_unique<ShmConnection>(shared_->loop, std::move(socket), true, this);
  connection_->connect(address);
  shared_->loop->arm(&deadline_, deadline);
  return ok_status();
}

void ShmPeer::connected(ShmConnection* connection) {
  const StatusOr<uid_t> user = connection->peer_user();
  if (!user.ok() || *user != node_user_) {
    return close(
        CloseReason::handshake,
        error(StatusCode::kPermissionDenied, "another user than the node's listens on the socket"));
  }
  const Hello hello{.secret = secret_, .connection = 0, .connections = 1};
  connection->push(header_of(FrameType::hello, 0, kHelloBytes), encode(hello));
  connection->flush();
  connection->receive(ReceiveMode::hello_ok);
}

Status ShmPeer::map_file(Fd file, const ShmFileRange& range, bool writable, ShmMapping* into) {
  if (!file) return error(StatusCode::kInvalidArgument, "a descriptor is missing");
  TERRACE_ASSIGN_OR_RETURN(*into, ShmMapping::map(file, range, writable));
  count_area(range.bytes);
  return ok_status();
}

Status ShmPeer::open(std::unique_ptr<ShmConnection> connection) {
  connection_ = std::move(connection);
  connection_->set_owner(this);
  connection_->take_descriptors();
  of_client_ = true;
  state_ = State::open;
  constexpr ShmFileRange kRange{0, ShmArea::kBytes};
  TERRACE_ASSIGN_OR_RETURN(Fd from_node, make_memory_file("terrace-from-node", kRange.bytes));
  TERRACE_ASSIGN_OR_RETURN(Fd to_node, make_memory_file("terrace-to-node", kRange.bytes));
  TERRACE_ASSIGN_OR_RETURN(Fd from_node_read_only, reopen_read_only(from_node));
  ShmMapping mapping;
  TERRACE_RETURN_IF_ERROR(map_file(std::move(from_node), kRange, true, &mapping));
  area_.adopt(std::move(mapping));
  std::vector<Fd> files;
  files.push_back(std::move(from_node_read_only));
  StatusOr<ShmMapping> peer_area = ShmMapping::map(to_node, kRange, false);
  TERRACE_RETURN_IF_ERROR(peer_area.status());
  peer_area_ = std::move(*peer_area);
  count_area(kRange.bytes);
  files.push_back(std::move(to_node));
  connection_->push(header_of(FrameType::hello_ok, 0, 0), {}, std::move(files));
  was_open_ = true;
  schedule_work();
  return ok_status();
}

void ShmPeer::end_connect(Status result) {
  shared_->loop->disarm(&deadline_);
  if (Op* op = std::exchange(connect_op_, nullptr)) op->done(std::move(result));
}

Status ShmPeer::send_message(const Message& message) {
  if (state_ != State::open) return not_connected();
  if (message.body.size() > kBodyBytesMax) {
    return error(StatusCode::kInvalidArgument,
                 "message of " + std::to_string(message.body.size()) + " bytes");
  }
  if (connection_->queued_bytes() >= shared_->options.message_bytes_max) {
    return error(StatusCode::kResourceExhausted, "the peer does not read its messages");
  }
  FrameHeader header = header_of(FrameType::message, message.tag, message.body.size());
  header.kind = message.kind;
  connection_->push(header, message.body);
  if (message.urgent) shared_->urgent_until = shared_->loop->now() + shared_->options.urgent_time;
  shared_->metrics.messages_out.add();
  schedule_work();
  return ok_status();
}

Status ShmPeer::write(const Transport::Write& write, Op* op) {
  if (state_ != State::open) return not_connected();
  QueuedTransfer next{.tag = write.tag, .immediate = write.immediate, .op = op};
  next.bytes = copy_pieces(write.from, &next.from);
  TERRACE_RETURN_IF_ERROR(check_transfer(write.targets, next.from.size(), next.bytes));
  if (write.body.size() > kBodyBytesMax / 2) {
    return error(StatusCode::kInvalidArgument, "the body of a write is too long");
  }
  const uint64_t queued = queued_bytes();
  if (queued > 0 && queued + next.bytes > shared_->options.send_queue_bytes_max) {
    return error(StatusCode::kResourceExhausted, "the peer's send queue is full");
  }
  next.spans.assign(write.targets.begin(), write.targets.end());
  next.body.assign(write.body.begin(), write.body.end());
  queued_bytes_ += next.bytes;
  queued_.push_back(std::move(next));
  schedule_work();
  return ok_status();
}

Status ShmPeer::read(const Transport::Read& read, Op* op) {
  if (state_ != State::open) return not_connected();
  PendingRead pending{.op = op};
  pending.bytes = copy_pieces(read.into, &pending.into);
  TERRACE_RETURN_IF_ERROR(check_transfer(read.sources, pending.into.size(), pending.bytes));
  if (pending.bytes == 0) return error(StatusCode::kInvalidArgument, "a read without bytes");
  if (reads_.size() >= kReadsOutstandingMax) {
    return error(StatusCode::kResourceExhausted,
                 std::to_string(kReadsOutstandingMax) + " reads are outstanding");
  }
  ShmTransfer asked{.ref = next_ref_++, .bytes = static_cast<uint32_t>(pending.bytes)};
  asked.spans.assign(read.sources.begin(), read.sources.end());
  const std::vector<std::byte> body = encode(asked);
  connection_->push(header_of(FrameType::shm_read, read.tag, body.size()), body);
  reads_.emplace(asked.ref, std::move(pending));
  schedule_work();
  return ok_status();
}

std::optional<std::vector<ShmPiece>> ShmPeer::lend(std::span<const iovec> memory) {
  if (shared_->exporter == nullptr || state_ != State::open) return std::nullopt;
  std::vector<ShmPiece> pieces;
  pieces.reserve(memory.size());
  for (const iovec& piece : memory) {
    const std::span<const std::byte> bytes(static_cast<const std::byte*>(piece.iov_base),
                                           piece.iov_len);
    const std::optional<ShmPiece> location = shared_->exporter->locate(id_, bytes);
    if (!location.has_value()) return std::nullopt;
    if (!files_lent_.contains(location->file)) {
      if (files_lent_.size() >= kFilesMax) return std::nullopt;
      StatusOr<ShmExporter::File> file = shared_->exporter->open(location->file);
      if (!file.ok()) return std::nullopt;
      std::vector<Fd> descriptor;
      descriptor.push_back(std::move(file->descriptor));
      connection_->push(header_of(FrameType::shm_map, location->file, kShmFileRangeBytes),
                        encode(file->range), std::move(descriptor));
      files_lent_.insert(location->file);
      shared_->metrics.files_shared.add();
      schedule_work();
    }
    pieces.push_back(*location);
  }
  return pieces;
}

void ShmPeer::retract(uint64_t file) {
  if (state_ != State::open || files_lent_.erase(file) == 0) return;
  connection_->push(header_of(FrameType::shm_unmap, file, 0), {});
  schedule_work();
}

/// Refers to a shared file if all bytes are in one. Otherwise copies them into the area.
std::optional<size_t> ShmPeer::announce_next() {
  if (queued_.empty() || announced_.size() + copier_.running() >= kAnnouncedMax) {
    return std::nullopt;
  }
  const QueuedTransfer& first = queued_.front();
  const size_t bytes = first.bytes;
  std::optional<std::vector<ShmPiece>> lent;
  if (bytes == 0) {
    lent.emplace();
  } else if (first.answers == 0 && first.from.size() <= kShmPiecesMax) {
    lent = lend(first.from);
  }
  const uint64_t slots = !lent && copier_.has_room() ? area_.take(bytes) : 0;
  if (!lent && slots == 0) return std::nullopt;
  QueuedTransfer next = std::move(queued_.front());
  queued_.pop_front();
  if (lent) {
    announce(&next, *std::move(lent), 0);
    return 0;
  }
  ShmCopy* const copy = copier_.prepare(next.tag, bytes);
  copy->from.swap(next.from);
  copy->into = area_.memory(slots, bytes);
  copier_.start([this, slots, next = std::move(next)](const ShmCopy&) mutable {
    if (state_ != State::open) return queued_.push_back(std::move(next));  // finish() ends it
    shared_->metrics.bytes_bounced.add(next.bytes);
    announce(&next, ShmArea::pieces(slots, next.bytes), slots);
  });
  return bytes;
}

void ShmPeer::announce(QueuedTransfer* next, std::vector<ShmPiece> pieces, uint64_t slots) {
  const bool answer = next->answers != 0;
  ShmTransfer transfer{.ref = next_ref_++,
                       .answers = next->answers,
                       .bytes = static_cast<uint32_t>(next->bytes),
                       .pieces = std::move(pieces)};
  if (!answer) transfer.spans = std::move(next->spans);
  transfer.body = next->body;
  const std::vector<std::byte> body = encode(transfer);
  connection_->push(header_of(answer ? FrameType::shm_read_data : FrameType::shm_write, next->tag,
                              body.size(), next->immediate),
                    body);
  AnnouncedTransfer announced{.slots = slots, .bytes = next->bytes, .since = shared_->loop->now()};
  const bool in_place = slots == 0 && next->bytes > 0;
  if (in_place) announced.op = std::exchange(next->op, nullptr);
  announced.counted = !answer;
  if (announced.counted) announced_bytes_ += announced.bytes;
  announced_.emplace(transfer.ref, announced);
  shared_->metrics.bytes_out.add(next->bytes);
  if (!answer) shared_->metrics.writes_out.add();
  finish_queued(next, ok_status());
}

/// Call it after the transfer was removed from queued_.
void ShmPeer::finish_queued(QueuedTransfer* queued, Status result) {
  if (queued->answers != 0) {
    shared_->regions.unpin(queued->spans);
    --served_reads_;
  } else {
    queued_bytes_ -= queued->bytes;
  }
  if (queued->op != nullptr) shared_->loop->defer(queued->op, std::move(result));
}

bool ShmPeer::cancel(Op* op) {
  for (auto it = queued_.begin(); it != queued_.end(); ++it) {
    if (it->op != op) continue;
    QueuedTransfer gone = std::move(*it);
    queued_.erase(it);
    finish_queued(&gone, StatusCode::kCancelled);
    return true;
  }
  for (auto& [ref, read] : reads_) {
    if (read.op != op) continue;
    read.op = nullptr;
    read.into.clear();
    shared_->loop->defer(op, StatusCode::kCancelled);
    return true;
  }
  for (auto& [ref, announced] : announced_) {
    if (announced.op != op) continue;
    if (announced.release_by == Nanos(0)) {
      announced.release_by = shared_->loop->now() + shared_->options.release_timeout;
      connection_->push(header_of(FrameType::shm_cancel, ref, 0), {});
      schedule_work();
    }
    return true;
  }
  return false;
}

void ShmPeer::quiesce(uint64_t tag, Op* op) {
  // Writes of the peer are refused when they are due. Its reads are refused here, because this side
  // has not copied their bytes yet.
  for (auto it = queued_.begin(); it != queued_.end();) {
    if (it->answers == 0 || it->tag != tag) {
      ++it;
      continue;
    }
    connection_->push(header_of(FrameType::shm_read_error, it->answers, 0,
                                static_cast<uint32_t>(StatusCode::kCancelled)),
                      {});
    finish_queued(&*it, ok_status());
    it = queued_.erase(it);
  }
  schedule_work();
  copier_.quiesce(tag, op);
}

bool ShmPeer::borrows(std::span<const std::byte> memory) const {
  // Announced transfers use shared files, which are not regions, or copies in the area.
  return copier_.borrows(memory) ||
         std::any_of(queued_.begin(), queued_.end(),
                     [memory](const QueuedTransfer& w) { return overlaps(w.from, memory); }) ||
         std::any_of(reads_.begin(), reads_.end(),
                     [memory](const auto& read) { return overlaps(read.second.into, memory); });
}

void ShmPeer::failed(ShmConnection*, CloseReason reason, Status why) {
  close(reason, std::move(why));
}

void ShmPeer::close(CloseReason reason, Status why) {
  if (state_ == State::closing || state_ == State::finished) return;
  state_ = State::closing;
  why_ = std::move(why);
  shared_->loop->disarm(&deadline_);
  shared_->metrics.closes[static_cast<size_t>(reason)].add();
  if (connection_ != nullptr) connection_->begin_close();
  if (drained()) host_->schedule_finish();
}

void ShmPeer::closed(ShmConnection*) {
  if (drained()) host_->schedule_finish();
}

void ShmPeer::copy_ended() {
  if (state_ == State::open) schedule_work();
  if (drained()) host_->schedule_finish();
}

Status ShmPeer::gone() const {
  return error(StatusCode::kUnavailable, "the peer was closed: " + why_.message());
}

void ShmPeer::finish() {
  TERRACE_CHECK(drained());
  state_ = State::finished;
  for (QueuedTransfer& queued : std::exchange(queued_, {})) {
    if (queued.answers != 0) shared_->regions.unpin(queued.spans);
    if (queued.op != nullptr) queued.op->done(gone());
  }
  for (const auto& [ref, announced] : std::exchange(announced_, {})) {
    if (announced.op != nullptr) announced.op->done(gone());
  }
  for (const auto& [ref, read] : std::exchange(reads_, {})) {
    if (read.op != nullptr) read.op->done(gone());
  }
  shared_->metrics.files_mapped.sub(files_.size());
  shared_->metrics.area_bytes.sub(area_bytes_);
  if (was_open_) return shared_->handler->on_peer_closed(id_, why_);
  const bool specific =
      why_.code() == StatusCode::kDeadlineExceeded || why_.code() == StatusCode::kPermissionDenied;
  end_connect(specific ? why_ : gone());
}

void ShmPeer::tick() {
  if (state_ != State::open) return;
  const Nanos now = shared_->loop->now();
  if (now - connection_->stalled_since() > shared_->options.stall_timeout) {
    return close(CloseReason::stalled, error(StatusCode::kUnavailable, "the peer stopped reading"));
  }
  for (const auto& [ref, announced] : announced_) {
    if (announced.release_by != Nanos(0) && now > announced.release_by) {
      return close(CloseReason::stalled,
                   error(StatusCode::kUnavailable,
                         "the peer did not release the memory of a cancelled write"));
    }
    if (now - announced.since > shared_->options.stall_timeout) {
      return close(CloseReason::stalled,
                   error(StatusCode::kUnavailable, "the peer stopped copying bytes"));
    }
  }
}
}  // namespace terrace
