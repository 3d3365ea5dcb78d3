// Creates, replaces and destroys the queue pairs of a peer, and handles their failures.
#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "transport/frames/peer_status.h"
#include "transport/rdma/rdma_peer.h"

namespace terrace {
namespace {

constexpr uint32_t kFramesPosted = kRdmaFrameWindow + 8;  // receive buffers of one path
constexpr uint32_t kQueuePairNumberMax = 0xFFFFFF;
/// A path whose data queue pair is lost this often, without a byte moved in between, is given up.
constexpr uint32_t kResetsMax = 16;

}  // namespace

Status RdmaPeer::make_paths(size_t paths) {
  TERRACE_ASSIGN_OR_RETURN(frames_,
                           AlignedBuffer::allocate((kRdmaFrameWindow + 4) * kRdmaFrameBytes));
  for (size_t i = 0; i < paths; ++i) {
    Path path;
    path.device = shared_->devices[i].get();
    TERRACE_ASSIGN_OR_RETURN(
        path.frames, path.device->register_with_flags(frames_.span(), IBV_ACCESS_LOCAL_WRITE));
    TERRACE_RETURN_IF_ERROR(
        path.device->reserve(RdmaQueuePair::kCompletions + kFramesPosted, kFramesPosted));
    shared_->metrics.paths_up.add();
    paths_.push_back(std::move(path));  // from here on drop_path() releases the reservation
    TERRACE_ASSIGN_OR_RETURN(paths_[i].message, make_queue_pair(i, RdmaQueuePair::Kind::message));
    TERRACE_ASSIGN_OR_RETURN(paths_[i].data, make_queue_pair(i, RdmaQueuePair::Kind::data));
  }
  return ok_status();
}

RdmaEndpoint RdmaPeer::endpoint() const {
  RdmaEndpoint out;
  for (const Path& path : paths_) {
    RdmaPathEndpoint here = path.device->endpoint();
    here.message_qpn = path.message->qpn();
    here.message_psn = path.message->psn();
    here.data_qpn = path.data->qpn();
    here.data_psn = path.data->psn();
    out.paths.push_back(here);
  }
  return out;
}

StatusOr<std::unique_ptr<RdmaQueuePair>> RdmaPeer::make_queue_pair(size_t path,
                                                                   RdmaQueuePair::Kind kind) {
  const uint32_t serial = shared_->next_serial++ & 0x7FFFFFFF;
  TERRACE_ASSIGN_OR_RETURN(std::unique_ptr<RdmaQueuePair> queue_pair,
                           RdmaQueuePair::create(paths_[path].device, kind, serial));
  shared_->queue_pairs[serial] = {.peer = this, .path = path, .kind = kind};
  if (kind == RdmaQueuePair::Kind::message) {
    shared_->device_queue_pairs[path].serial_of[queue_pair->qpn()] = serial;
  }
  return queue_pair;
}

/// Completions of the queue pair that are still in the queue will be ignored.
void RdmaPeer::destroy_queue_pair(size_t path, std::unique_ptr<RdmaQueuePair>* queue_pair) {
  if (*queue_pair == nullptr) return;
  shared_->queue_pairs.erase((*queue_pair)->serial());
  if (queue_pair == &paths_[path].message)
    shared_->device_queue_pairs[path].serial_of.erase((*queue_pair)->qpn());
  queue_pair->reset();
}

void RdmaPeer::drop_path(size_t index) {
  Path& path = paths_[index];
  if (!std::exchange(path.alive, false)) return;
  path.data_connected = false;
  destroy_queue_pair(index, &path.data);
  destroy_queue_pair(index, &path.message);
  path.device->release(RdmaQueuePair::kCompletions + kFramesPosted, kFramesPosted);
  shared_->metrics.paths_up.sub();
}

RdmaQueuePair* RdmaPeer::data_queue_pair(size_t path) {
  return paths_[path].data_connected ? paths_[path].data.get() : nullptr;
}

/// Moves frames and transfers to another path. Closes the peer if there is none.
void RdmaPeer::path_lost(size_t index, const Status& why) {
  if (index >= paths_.size() || !paths_[index].alive) return;
  if (state_ != State::open && state_ != State::handshaking) {
    if (state_ == State::closing) {
      drop_path(index);
      host_->schedule_finish();
    }
    return;
  }
  const bool carried_messages = message_path() == &paths_[index];
  drop_path(index);
  shared_->metrics.path_failures.add();
  if (message_path() == nullptr) return close(CloseReason::peer_closed, why, false);
  ++paths_[index].queue_pair_version;
  if (carried_messages) {
    for (uint64_t sequence = acknowledged_ + 1; sequence <= sent_; ++sequence) {
      shared_->metrics.frames_again.add();
      if (!post_frame(sequence)) break;  // that path failed, too, and another one sent its frames
    }
    if (state_ != State::open && state_ != State::handshaking) return;
  }
  announce_loss(index);
  transfers_.queue_pair_lost(index);
  grants_.queue_pair_lost(index);
}

/// send_control() drops the record during the handshake. handshake_record() then announces all
/// paths that were lost until its end.
void RdmaPeer::announce_loss(size_t index) {
  send_control({.type = RdmaRecordType::lane,
                .path = static_cast<uint8_t>(index),
                .id = paths_[index].queue_pair_version},
               {}, {});
}

/// Destroys the data queue pair, creates a new one and informs the peer. The caller reports the
/// loss to transfers and grants.
void RdmaPeer::replace_data_queue_pair(size_t index) {
  Path& path = paths_[index];
  path.data_connected = false;
  destroy_queue_pair(index, &path.data);
  ++path.queue_pair_version;
  shared_->metrics.lane_resets.add();
  StatusOr<std::unique_ptr<RdmaQueuePair>> queue_pair =
      make_queue_pair(index, RdmaQueuePair::Kind::data);
  if (!queue_pair.ok() || ++resets_without_progress_ > kResetsMax) {
    return path_lost(index, queue_pair.ok() ? error(StatusCode::kUnavailable,
                                                    "its data queue pair fails repeatedly")
                                            : queue_pair.status());
  }
  path.data = *std::move(queue_pair);
  send_control({.type = RdmaRecordType::lane,
                .path = static_cast<uint8_t>(index),
                .id = path.queue_pair_version,
                .argument = path.data->qpn(),
                .bytes = path.data->psn()},
               {}, {});
}

void RdmaPeer::reset_data_queue_pair(size_t index) {
  if (state_ != State::open || !paths_[index].data_connected) return;
  replace_data_queue_pair(index);
  if (!paths_[index].alive) return;
  transfers_.queue_pair_lost(index);
  grants_.queue_pair_lost(index);
}

/// Both sides count the replacements of a data queue pair. A side that receives the next version
/// replaces its own queue pair and answers with that version. The side that began connects when it
/// receives this answer. If both begin at once, their records answer each other.
Status RdmaPeer::queue_pair_record(const RdmaRecord& record) {
  if (record.path >= paths_.size()) return protocol_error("a queue pair of an unknown path");
  Path& path = paths_[record.path];
  if (!path.alive) return ok_status();
  if (record.argument == 0) {
    path_lost(record.path, error(StatusCode::kUnavailable, "the peer gave up the path"));
    return ok_status();
  }
  if (record.argument > kQueuePairNumberMax || record.bytes > kQueuePairNumberMax)
    return protocol_error("an invalid queue pair number or PSN");
  const bool answers_this_side = record.id == path.queue_pair_version && !path.data_connected;
  const bool replaced_by_peer =
      record.id == uint64_t{path.queue_pair_version} + 1 && path.data_connected;
  if (!answers_this_side && !replaced_by_peer)
    return protocol_error("an unexpected version of a queue pair");
  if (replaced_by_peer) {
    replace_data_queue_pair(record.path);
    if (state_ != State::open || !path.alive) return ok_status();
  }
  const Status connected = path.data->connect(path.remote, record.argument, record.bytes,
                                              shared_->options.dead_peer_timeout);
  if (!connected.ok()) {
    path_lost(record.path, connected);
    return ok_status();
  }
  path.data_connected = true;
  if (replaced_by_peer) {
    transfers_.queue_pair_lost(record.path);
    grants_.queue_pair_lost(record.path);
  } else {
    grants_.grant_waiting();
  }
  return ok_status();
}

void RdmaPeer::completed(size_t index, RdmaQueuePair::Kind kind, const ibv_wc& completion) {
  Path& path = paths_[index];
  if (completion.status != IBV_WC_SUCCESS) return queue_pair_failed(index, kind, completion);
  RdmaQueuePair& queue_pair = kind == RdmaQueuePair::Kind::message ? *path.message : *path.data;
  heard_since_tick_ = heard_since_tick_ || kind == RdmaQueuePair::Kind::data;
  const bool received = (completion.opcode & IBV_WC_RECV) != 0;
  if (!received) {
    const std::optional<RdmaQueuePair::SignaledRequest> request = queue_pair.pop_signaled();
    if (state_ == State::closing) return host_->schedule_finish();
    schedule_pump();
    if (!request || request->transfer == 0 || state_ != State::open) return;
    resets_without_progress_ = 0;
    return transfers_.completed(request->transfer);
  }
  queue_pair.replace_receive();
  if (state_ != State::open) return;
  if (completion.opcode != IBV_WC_RECV_RDMA_WITH_IMM) {
    return close(CloseReason::bad_frame, protocol_error("a message on a data queue pair"));
  }
  resets_without_progress_ = 0;
  const Status status = grants_.immediate_received(index, be32toh(completion.imm_data));
  if (!status.ok()) close(CloseReason::bad_frame, status);
}

void RdmaPeer::queue_pair_failed(size_t index, RdmaQueuePair::Kind kind, const ibv_wc& completion) {
  const Status why = error(StatusCode::kUnavailable, paths_[index].device->name() + ": " +
                                                         verbs().wc_status_str(completion.status));
  if (state_ == State::closing || kind == RdmaQueuePair::Kind::message)
    return path_lost(index, why);
  switch (completion.status) {
    case IBV_WC_RETRY_EXC_ERR:
    case IBV_WC_RNR_RETRY_EXC_ERR:
    case IBV_WC_WR_FLUSH_ERR:
      // Either the peer has replaced the queue pair, and its next message will announce that, or
      // the path has failed, and the probe on the message queue pair will detect that.
      probe(&paths_[index]);
      return reset_data_queue_pair(index);
    default:
      // The grant was invalid, or the peer's port rejects the request. Trying again would not help.
      return close(CloseReason::bad_frame, why);
  }
}

/// Posts a write of no bytes. The peer's NIC acknowledges it even if the peer's process is frozen.
void RdmaPeer::probe(Path* path) {
  if (!path->alive || path->message->free_slots() < 4) return;
  path->probe_in = shared_->options.keepalive_interval;
  ibv_send_wr request{};
  request.opcode = IBV_WR_RDMA_WRITE;
  const Status posted = path->message->post(&request, true);
  if (!posted.ok()) path_lost(static_cast<size_t>(path - paths_.data()), posted);
}

void RdmaPeer::tick(Nanos interval) {
  if (state_ != State::open) return;
  const bool waiting = !out_.empty() || transfers_.waiting();
  silent_for_ =
      waiting && !std::exchange(heard_since_tick_, false) ? silent_for_ + interval : Nanos(0);
  if (silent_for_ > shared_->options.send_stall_timeout) {
    return close(CloseReason::stalled,
                 error(StatusCode::kUnavailable, "the peer stopped answering"));
  }
  for (Path& path : paths_) {
    path.probe_in -= interval;
    if (path.probe_in <= Nanos(0)) probe(&path);
    if (state_ != State::open) return;
  }
}
}  // namespace terrace
