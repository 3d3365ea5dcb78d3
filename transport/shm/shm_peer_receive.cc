// Handles the frames of the peer and copies its bytes.
#include <algorithm>
#include <utility>

#include "base/check.h"
#include "base/limits.h"
#include "transport/frames/peer_status.h"
#include "transport/shm/shm_peer.h"

namespace terrace {
namespace {

// A correct peer stays within kAnnouncedMax, which includes its answers to reads, and within
// kReadsOutstandingMax.
constexpr size_t kIncomingMax = 2 * ShmPeer::kAnnouncedMax;
constexpr uint32_t kServedReadsMax = 2 * ShmPeer::kReadsOutstandingMax;
constexpr size_t kIncomingBodyBytesMax = 16 * kMiB;

FrameHeader ref_frame(FrameType type, uint64_t ref, StatusCode code) {
  return {.type = type, .tag = ref, .immediate = static_cast<uint32_t>(code)};
}
}  // namespace

Status ShmPeer::still_open() const {
  return state_ == State::open ? ok_status() : Status(StatusCode::kUnavailable);
}

Status ShmPeer::frame_arrived(ShmConnection* connection, const FrameHeader& header,
                              std::span<const std::byte> body) {
  // Answers to a peer that does not read would fill the send queue.
  if (connection->queued_bytes() > 2 * shared_->options.message_bytes_max) {
    return error(StatusCode::kResourceExhausted, "the peer does not read its answers");
  }
  switch (header.type) {
    case FrameType::hello_ok:
      TERRACE_RETURN_IF_ERROR(areas_arrived());
      connection->set_receive_mode(ReceiveMode::shm);
      return ok_status();
    case FrameType::message:
      return message_arrived(header, body);
    case FrameType::shm_write:
    case FrameType::shm_read:
    case FrameType::shm_read_data:
      return transfer_arrived(header, body);
    case FrameType::shm_read_error:
      return read_refused(header);
    case FrameType::shm_done:
      return transfer_done(header);
    case FrameType::shm_cancel:
      return cancel_requested(header.tag);
    case FrameType::shm_map:
      return file_arrived(header, body);
    case FrameType::shm_unmap:
      shared_->metrics.files_mapped.sub(files_.erase(header.tag));
      return ok_status();
    default:
      return protocol_error("a frame that is not allowed now");
  }
}

/// The client receives the node's area, which it reads, and then its own.
Status ShmPeer::areas_arrived() {
  constexpr ShmFileRange kRange{0, ShmArea::kBytes};
  TERRACE_RETURN_IF_ERROR(map_file(connection_->take_descriptor(), kRange, false, &peer_area_));
  ShmMapping to_node;
  TERRACE_RETURN_IF_ERROR(map_file(connection_->take_descriptor(), kRange, true, &to_node));
  area_.adopt(std::move(to_node));
  state_ = State::open;
  was_open_ = true;
  end_connect(ok_status());
  return still_open();
}

Status ShmPeer::message_arrived(const FrameHeader& header, std::span<const std::byte> body) {
  shared_->metrics.messages_in.add();
  shared_->handler->on_message(id_, {.kind = header.kind, .tag = header.tag, .body = body});
  return still_open();
}

Status ShmPeer::transfer_arrived(const FrameHeader& header, std::span<const std::byte> body) {
  TERRACE_ASSIGN_OR_RETURN(ShmTransfer transfer, decode_shm_transfer(header.type, body));
  if (header.type == FrameType::shm_read) return read_requested(header, transfer);
  if (incoming_.size() >= kIncomingMax ||
      incoming_body_bytes_ + transfer.body.size() > kIncomingBodyBytesMax) {
    return error(StatusCode::kResourceExhausted, "the peer has too many transfers outstanding");
  }
  if ((header.type == FrameType::shm_read_data) != (transfer.answers != 0)) {
    return protocol_error("an answer to an unknown read");
  }
  IncomingTransfer incoming{.tag = header.tag, .immediate = header.immediate};
  incoming.body.assign(transfer.body.begin(), transfer.body.end());
  incoming_body_bytes_ += incoming.body.size();
  incoming.transfer = std::move(transfer);
  incoming_.push_back(std::move(incoming));
  schedule_work();
  return ok_status();
}

Status ShmPeer::read_requested(const FrameHeader& header, const ShmTransfer& transfer) {
  if (served_reads_ >= kServedReadsMax) {
    return error(StatusCode::kResourceExhausted, "the peer has too many reads outstanding");
  }
  QueuedTransfer answer{.tag = header.tag, .answers = transfer.ref};
  Status status = shared_->regions.resolve(transfer.spans, &answer.from);
  if (status.code() == StatusCode::kOutOfRange) return status;
  if (status.ok()) {
    shared_->regions.pin(transfer.spans);
    status = shared_->handler->accept_read(id_, header.tag, transfer.spans);
    if (status.ok() && state_ == State::open) {
      answer.spans = transfer.spans;
      answer.bytes = transfer.bytes;
      queued_.push_back(std::move(answer));
      ++served_reads_;
      schedule_work();
      return ok_status();
    }
    shared_->regions.unpin(transfer.spans);
    TERRACE_RETURN_IF_ERROR(still_open());
  }
  connection_->push(ref_frame(FrameType::shm_read_error, transfer.ref, status.code()), {});
  schedule_work();
  return ok_status();
}

Status ShmPeer::read_refused(const FrameHeader& header) {
  const auto found = reads_.find(header.tag);
  if (found == reads_.end() || header.immediate == 0)
    return protocol_error("an answer to an unknown read");
  Op* const op = found->second.op;
  reads_.erase(found);
  const StatusCode code = status_code_of(static_cast<int32_t>(header.immediate));
  if (op != nullptr) op->done(error(code, "the peer refused the read"));
  return still_open();
}

Status ShmPeer::transfer_done(const FrameHeader& header) {
  const auto found = announced_.find(header.tag);
  if (found == announced_.end()) return protocol_error("the end of an unknown transfer");
  const AnnouncedTransfer announced = found->second;
  announced_.erase(found);
  area_.give_back(announced.slots);
  if (announced.counted) announced_bytes_ -= announced.bytes;
  schedule_work();
  const bool cancelled = header.immediate == static_cast<uint32_t>(StatusCode::kCancelled);
  if (announced.op != nullptr) {
    announced.op->done(cancelled ? Status(StatusCode::kCancelled) : ok_status());
  }
  return still_open();
}

Status ShmPeer::cancel_requested(uint64_t ref) {
  // A transfer that is not queued any more was copied or is being copied; shm_done confirms it.
  const auto found =
      std::find_if(incoming_.begin(), incoming_.end(), [ref](const IncomingTransfer& incoming) {
        return incoming.transfer.ref == ref && incoming.transfer.answers == 0;
      });
  if (found == incoming_.end()) return ok_status();
  incoming_body_bytes_ -= found->body.size();
  incoming_.erase(found);
  send_done(ref, StatusCode::kCancelled);
  return ok_status();
}

Status ShmPeer::file_arrived(const FrameHeader& header, std::span<const std::byte> body) {
  TERRACE_ASSIGN_OR_RETURN(const ShmFileRange range, decode_shm_file(body));
  const Fd file = connection_->take_descriptor();
  if (!file || header.tag == kAreaFile || files_.contains(header.tag) ||
      files_.size() >= kFilesMax) {
    return protocol_error("a memory file without descriptor, a duplicate, or too many files");
  }
  if (of_client_ && (!files_.empty() || !is_sealed_file(file))) {
    return protocol_error("a client may share one memory file, which is sealed and has no holes");
  }
  TERRACE_ASSIGN_OR_RETURN(ShmMapping mapping, ShmMapping::map(file, range, false));
  files_[header.tag] = std::make_shared<const ShmMapping>(std::move(mapping));
  shared_->metrics.files_mapped.add();
  return ok_status();
}

std::shared_ptr<const ShmMapping> ShmPeer::mapping(uint64_t file) const {
  const auto found = files_.find(file);
  return found == files_.end() ? nullptr : found->second;
}

Status ShmPeer::find_pieces(std::span<const ShmPiece> pieces, ShmCopy* copy) const {
  for (const ShmPiece& piece : pieces) {
    std::span<const std::byte> bytes;
    if (piece.file == kAreaFile) {
      bytes = peer_area_.at(piece.offset, piece.length);
    } else if (const auto found = files_.find(piece.file); found != files_.end()) {
      bytes = found->second->at(piece.offset, piece.length);
      if (copy->files.empty() || copy->files.back() != found->second) {
        copy->files.push_back(found->second);
      }
    }
    if (bytes.empty()) {
      return error(StatusCode::kOutOfRange, "bytes of an unknown memory file, or outside of it");
    }
    copy->from.push_back({const_cast<std::byte*>(bytes.data()), bytes.size()});  // only read from
  }
  return ok_status();
}

void ShmPeer::send_done(uint64_t ref, StatusCode code) {
  connection_->push(ref_frame(FrameType::shm_done, ref, code), {});
  ++unsent_confirmations_;
  schedule_work();
}

/// Confirmations alone may wait while this side has much left to copy, so that they wake the peer
/// once for several transfers.
void ShmPeer::flush() {
  constexpr size_t kUnsentMax = 8;
  if (connection_ == nullptr) return;
  const bool alone = connection_->queued_bytes() == unsent_confirmations_ * kFrameHeaderBytes;
  const size_t left = incoming_.size() + copier_.running();
  if (alone && unsent_confirmations_ < std::min(left, kUnsentMax)) return;
  unsent_confirmations_ = 0;
  connection_->flush();
}

Status ShmPeer::copy_write(IncomingTransfer incoming) {
  const ShmTransfer& transfer = incoming.transfer;
  ShmCopy* const copy = copier_.prepare(incoming.tag, transfer.bytes);
  TERRACE_RETURN_IF_ERROR(find_pieces(transfer.pieces, copy));
  Status resolved = shared_->regions.resolve(transfer.spans, &copy->into);
  // The owner quiesced the operation and removed the region while this frame was on its way.
  if (!resolved.ok() && resolved.code() != StatusCode::kNotFound) return resolved;
  IncomingWrite offered = incoming.as_write({});
  offered.destinations = &copy->into;
  const bool wanted =
      resolved.ok() && shared_->handler->accept_write(id_, offered, &copy->crc_runs);
  TERRACE_RETURN_IF_ERROR(still_open());
  if (!wanted) {
    copy->files.clear();
    shared_->metrics.writes_dropped.add();
    send_done(transfer.ref, StatusCode::kOk);
    return ok_status();
  }
  IoThreads* second = nullptr;
  // With short pieces the node's loop needs a core too, and a second thread would take it.
  constexpr uint64_t kLongPieceBytes = 128 * kKiB;
  if (shared_->options.second_thread && shared_->options.io_threads == nullptr &&
      transfer.bytes >= transfer.pieces.size() * kLongPieceBytes) {
    second = shared_->second_thread.take(transfer.bytes, incoming_.size(), copier_.running(),
                                         &shared_->loop->clock());
  }
  if (second != nullptr) shared_->metrics.bytes_second_thread.add(transfer.bytes);
  auto ended = [this, write = std::move(incoming)](const ShmCopy& complete) {
    write_copied(write, complete);
  };
  copier_.start(std::move(ended), second);
  return ok_status();
}

void ShmPeer::write_copied(const IncomingTransfer& incoming, const ShmCopy& copy) {
  if (state_ != State::open) return;
  // A peer that gave up on this side may have reused the memory during the copy. It closes the
  // socket before it does that.
  if (copy.bytes > 0 && connection_->peer_closed()) {
    return close(CloseReason::peer_closed,
                 error(StatusCode::kUnavailable, "the peer closed while its bytes were copied"));
  }
  shared_->metrics.bytes_in.add(copy.bytes);
  shared_->metrics.writes_in.add();
  send_done(incoming.transfer.ref, StatusCode::kOk);
  if (!copy.quiesced) shared_->handler->on_write(id_, incoming.as_write(copy.sums));
}

Status ShmPeer::copy_read_data(const IncomingTransfer& incoming) {
  const ShmTransfer& transfer = incoming.transfer;
  const auto found = reads_.find(transfer.answers);
  if (found == reads_.end() || found->second.bytes != transfer.bytes) {
    return protocol_error("an answer to an unknown read, or of a wrong length");
  }
  Op* const op = found->second.op;
  if (op == nullptr) {
    reads_.erase(found);
    send_done(transfer.ref, StatusCode::kOk);
    return ok_status();
  }
  ShmCopy* const copy = copier_.prepare(incoming.tag, transfer.bytes);
  TERRACE_RETURN_IF_ERROR(find_pieces(transfer.pieces, copy));  // then finish() ends the read
  copy->into.swap(found->second.into);
  reads_.erase(found);
  copier_.start([this, op, ref = transfer.ref](const ShmCopy& complete) {
    if (state_ != State::open) return op->done(gone());
    shared_->metrics.bytes_in.add(complete.bytes);
    send_done(ref, StatusCode::kOk);
    op->done(ok_status());
  });
  return ok_status();
}

size_t ShmPeer::work(size_t bytes_max) {
  size_t bytes = 0;
  bool more = true;
  while (more && bytes < bytes_max && state_ == State::open) {
    more = false;
    if (!incoming_.empty() && copier_.has_room()) {
      IncomingTransfer incoming = std::move(incoming_.front());
      incoming_.pop_front();
      incoming_body_bytes_ -= incoming.body.size();
      bytes += incoming.transfer.bytes;
      more = true;
      const Status taken = incoming.transfer.answers == 0 ? copy_write(std::move(incoming))
                                                          : copy_read_data(incoming);
      if (state_ != State::open) break;
      if (!taken.ok()) {
        close(CloseReason::bad_frame, taken);
        break;
      }
    }
    if (bytes >= bytes_max) break;
    if (const std::optional<size_t> copied = announce_next()) {
      bytes += *copied;
      more = true;
    }
  }
  flush();
  if (state_ == State::open && bytes >= bytes_max) schedule_work();
  return bytes;
}
}  // namespace terrace
