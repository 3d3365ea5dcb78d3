// Creates, replaces and destroys the queue pairs of a peer, and handles their failures.
#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "transport/frames/peer_status.h"
#include "transport/rdma/rdma_peer.h"

namespace terrace {
namespace {

constexpr uint32_t kQueuePairNumberMax = 0xFFFFFF;
/// A path whose data queue pair is lost this often, without a byte moved in between, is given up.
constexpr uint32_t kResetsMax = 16;

}  // namespace

/// After an error the caller drops the path.
Status RdmaPeer::make_path(size_t index, size_t port) {
  Path& path = paths_[index];
  path.port = port;
  RdmaDevice* const device = device_of(path);
  TERRACE_RETURN_IF_ERROR(device->check_active());
  if (frames_.span().empty()) {
    TERRACE_ASSIGN_OR_RETURN(frames_,
                             AlignedBuffer::allocate((kRdmaFrameWindow + 4) * kRdmaFrameBytes));
  }
  TERRACE_ASSIGN_OR_RETURN(VerbsMemory frames,
                           device->register_with_flags(frames_.span(), IBV_ACCESS_LOCAL_WRITE));
  const size_t buffers = device->buffers();
  const Status reserved = device->reserve(kRdmaPathCompletions, kRdmaPathFrames);
  shared_->metrics.receive_buffers.add(device->buffers() - buffers);
  TERRACE_RETURN_IF_ERROR(reserved);
  path.frames = std::move(frames);  // from here on drop_path() releases the reservation
  TERRACE_ASSIGN_OR_RETURN(path.message, make_queue_pair(index, RdmaQueuePair::Kind::message));
  TERRACE_ASSIGN_OR_RETURN(path.data, make_queue_pair(index, RdmaQueuePair::Kind::data));
  return ok_status();
}

RdmaPathEndpoint RdmaPeer::endpoint_of(const Path& path) const {
  RdmaPathEndpoint here = device_of(path)->endpoint();
  here.message_qpn = path.message->qpn();
  here.message_psn = path.message->psn();
  here.data_qpn = path.data->qpn();
  here.data_psn = path.data->psn();
  return here;
}

StatusOr<std::unique_ptr<RdmaQueuePair>> RdmaPeer::make_queue_pair(size_t path,
                                                                   RdmaQueuePair::Kind kind) {
  const uint32_t serial = shared_->next_serial++ & 0x7FFFFFFF;
  TERRACE_ASSIGN_OR_RETURN(std::unique_ptr<RdmaQueuePair> queue_pair,
                           RdmaQueuePair::create(device_of(paths_[path]), kind, serial));
  shared_->queue_pairs[serial] = {.peer = this, .path = path, .kind = kind};
  if (kind == RdmaQueuePair::Kind::message) {
    shared_->device_queue_pairs[paths_[path].port].serial_of[queue_pair->qpn()] = serial;
  }
  return queue_pair;
}

/// Completions of the queue pair that are still in the queue will be ignored.
void RdmaPeer::destroy_queue_pair(size_t path, std::unique_ptr<RdmaQueuePair>* queue_pair) {
  if (*queue_pair == nullptr) return;
  shared_->queue_pairs.erase((*queue_pair)->serial());
  if (queue_pair == &paths_[path].message)
    shared_->device_queue_pairs[paths_[path].port].serial_of.erase((*queue_pair)->qpn());
  queue_pair->reset();
}

void RdmaPeer::drop_path(size_t index) {
  Path& path = paths_[index];
  if (!path.frames) return;
  path.alive = path.data_connected = false;
  if (std::exchange(path.proven, false)) shared_->metrics.paths_up.sub();
  if (message_path_ == &path) message_path_ = nullptr;
  destroy_queue_pair(index, &path.data);
  destroy_queue_pair(index, &path.message);
  path.frames.reset();
  device_of(path)->release(kRdmaPathCompletions, kRdmaPathFrames);
}

void RdmaPeer::drop_paths_from(size_t first) {
  for (; paths_.size() > first; paths_.pop_back()) {
    drop_path(paths_.size() - 1);
    set_down(&paths_.back(), false);
  }
}

bool RdmaPeer::has_path() const {
  return std::ranges::any_of(paths_, &Path::alive);
}

void RdmaPeer::record_silence(const Path& path) {
  if (!accepted_ || !path.alive || path.proven) return;
  shared_->router.record_silence(path.remote, path.port);
}

void RdmaPeer::port_lost(size_t port, const Status& why) {
  for (size_t index = 0; index < paths_.size(); ++index) {
    if (paths_[index].port == port) path_lost(index, why);
  }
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
  Path& path = paths_[index];
  if (path.proven) {
    drop_path(index);
    set_down(&path, true);
    shared_->metrics.path_failures.add();
    if (has_path()) {
      shared_->lost_log.warning("event=rdma_path_failed port={} peer=\"{}\" why=\"{}\"",
                                device_of(path)->name(), network_of(path.remote), why.message());
    }
  } else {
    record_silence(path);
    skip_path(index, error(StatusCode::kUnavailable,
                           "no packet reaches " + network_of(path.remote) + ": " + why.message()));
  }
  if (!has_path() && state_ == State::handshaking) {
    return close(CloseReason::peer_closed,
                 error(StatusCode::kUnavailable,
                       "no packet crosses a pair of RDMA ports: " + why.message() +
                           "; name ports of one network in rdma_devices, or use tcp"),
                 false);
  }
  if (!has_path()) return close(CloseReason::peer_closed, why, false);
  ++path.queue_pair_version;
  choose_message_path();
  if (state_ != State::open && state_ != State::handshaking) return;
  announce_loss(index);
  transfers_.queue_pair_lost(index);
  grants_.queue_pair_lost(index);
}

/// send_control() drops the record until the handshake has ended. handshake_record() then sends it.
void RdmaPeer::announce_loss(size_t index) {
  paths_[index].unannounced = state_ != State::open;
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
  if (queue_pair.ok()) path.data = std::move(*queue_pair);
  if (!queue_pair.ok() || ++resets_without_progress_ > kResetsMax) {
    return path_lost(index, queue_pair.ok() ? error(StatusCode::kUnavailable,
                                                    "its data queue pair fails repeatedly")
                                            : queue_pair.status());
  }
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
    prove(index);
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
  const Status why = error(StatusCode::kUnavailable, device_of(paths_[index])->name() + ": " +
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
  retry_paths(interval);
}
}  // namespace terrace
