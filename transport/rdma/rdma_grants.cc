#include "transport/rdma/rdma_grants.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "transport/frames/peer_status.h"
#include "transport/frames/wire_format.h"

namespace terrace {

RdmaGrants::Slot* RdmaGrants::find(uint64_t id) {
  Slot* slot = &slots_[id % kRdmaTransfers];
  return slot->state != State::free && slot->id == id ? slot : nullptr;
}

Status RdmaGrants::request_received(const RdmaRecord& record, std::span<const std::byte> body) {
  if (record.id != next_id_) return protocol_error("a transfer id out of order");
  if (record.id >= unfinished_ + kRdmaTransfers)
    return protocol_error("too many unfinished transfers");
  Slot* slot = &slots_[record.id % kRdmaTransfers];
  if (slot->state == State::granted && slot->is_write) {
    // The peer reuses this slot, so it saw the earlier write acknowledged. That write has landed;
    // its immediate still waits in the completion queue of another device.
    TERRACE_RETURN_IF_ERROR(write_landed(slot));
  }
  if (slot->state != State::free) return protocol_error("a transfer id that is in use");
  ++next_id_;
  slot->id = record.id;
  slot->is_write = record.type == RdmaRecordType::write;
  slot->tag = record.tag;
  slot->immediate = record.argument;
  slot->bytes = record.bytes;
  slot->spans.resize(record.count);
  TERRACE_RETURN_IF_ERROR(decode_spans(body, slot->spans, record.bytes));
  const auto rest = body.subspan(record.count * kRemoteSpanBytes);
  if (body_bytes_ > 0 && body_bytes_ + rest.size() > kRdmaTransferBodiesMax) {
    return protocol_error("the bodies of unfinished transfers exceed their limit");
  }
  slot->body.assign(rest.begin(), rest.end());
  body_bytes_ += rest.size();
  slot->state = State::waiting;
  bool wanted = false;
  StatusCode code = StatusCode::kOk;
  TERRACE_RETURN_IF_ERROR(check_request(slot, &wanted, &code));
  if (wanted) {
    try_grant(slot);
  } else {
    refuse(slot, code);
  }
  return ok_status();
}

/// Pins the regions and calls the handler. Non-OK: the request is invalid, or the handler closed
/// the peer.
Status RdmaGrants::check_request(Slot* slot, bool* wanted, StatusCode* code) {
  slot->fragments.clear();
  Status status = shared_->regions.resolve(slot->spans, &slot->fragments);
  // The region was removed after a quiesce, while the request was on its way.
  if (status.code() == StatusCode::kNotFound) {
    *code = StatusCode::kNotFound;
    return ok_status();
  }
  if (!status.ok()) {
    clear(slot);
    return status;
  }
  shared_->regions.pin(slot->spans);
  if (slot->is_write) {
    std::vector<uint32_t> runs;  // unused: the NIC copies the bytes
    *wanted = shared_->handler->accept_write(session_->id(),
                                             {.tag = slot->tag,
                                              .immediate = slot->immediate,
                                              .targets = slot->spans,
                                              .body = slot->body,
                                              .bytes = slot->bytes,
                                              .run_crcs = {}},
                                             &runs);
    *code = StatusCode::kOk;
  } else {
    status = shared_->handler->accept_read(session_->id(), slot->tag, slot->spans);
    *wanted = status.ok();
    *code = status.code();
  }
  return session_->is_open() ? ok_status() : Status(StatusCode::kUnavailable);
}

/// Uses the path with the fewest granted bytes. The request waits while no data queue pair is
/// connected, or while the NICs register the memory.
void RdmaGrants::try_grant(Slot* slot) {
  RdmaPorts nics = kAllRdmaPorts;
  for (const RemoteSpan& span : slot->spans) {
    const RdmaMemory::State state = shared_->memory->state(span.region);
    if (state == RdmaMemory::State::registering) return;
    if (state == RdmaMemory::State::failed) return refuse(slot, StatusCode::kResourceExhausted);
    nics &= shared_->memory->nics_of(span.region);
  }
  if (!nics.all() && !session_->uses_any(nics)) {
    shared_->handler->on_out_of_reach(session_->id(), slot->tag);
    return refuse(slot, StatusCode::kFailedPrecondition);
  }
  size_t best = session_->paths();
  for (size_t path = 0; path < session_->paths(); ++path) {
    if (!session_->may_grant(path) || !nics[session_->nic_of(path)]) continue;
    if (best == session_->paths() || granted_bytes_[path] < granted_bytes_[best]) best = path;
  }
  if (best == session_->paths()) return;
  std::vector<RdmaGrantEntry> entries;
  for (size_t i = 0; i < slot->spans.size(); ++i) {
    const auto memory = std::span(static_cast<const std::byte*>(slot->fragments[i].iov_base),
                                  slot->fragments[i].iov_len);
    shared_->memory->find_remote(session_->nic_of(best), slot->spans[i].region, memory, &entries);
  }
  slot->state = State::granted;
  slot->path = static_cast<uint8_t>(best);
  slot->queue_pair_was_lost = false;
  granted_bytes_[best] += slot->bytes;
  shared_->metrics.grants.add();
  session_->send_control({.type = RdmaRecordType::grant,
                          .path = slot->path,
                          .count = static_cast<uint16_t>(entries.size()),
                          .id = slot->id,
                          .argument = session_->queue_pair_version(best)},
                         encode(entries));
}

void RdmaGrants::refuse(Slot* slot, StatusCode code) {
  shared_->metrics.refusals.add();
  session_->send_control(
      {.type = RdmaRecordType::refused, .id = slot->id, .argument = static_cast<uint32_t>(code)});
  clear(slot);
}

void RdmaGrants::unpin(Slot* slot) {
  if (slot->state == State::granted) granted_bytes_[slot->path] -= slot->bytes;
  if (!slot->fragments.empty()) shared_->regions.unpin(slot->spans);
  slot->fragments.clear();
  body_bytes_ -= slot->body.size();
}

void RdmaGrants::clear(Slot* slot) {
  unpin(slot);
  *slot = {};
}

/// The bytes have arrived. The slot stays in use until the peer has finished the transfer.
Status RdmaGrants::write_landed(Slot* slot) {
  unpin(slot);
  slot->state = State::landed;
  const std::vector<std::byte> body = std::exchange(slot->body, {});
  const std::vector<RemoteSpan> spans = std::exchange(slot->spans, {});
  const Slot was = *slot;                 // the handler may call this object
  if (was.id < unfinished_) clear(slot);  // the peer has finished it already
  shared_->metrics.bytes_in.add(was.bytes);
  if (!was.quiesced) {
    shared_->handler->on_write(session_->id(), {.tag = was.tag,
                                                .immediate = was.immediate,
                                                .targets = spans,
                                                .body = body,
                                                .bytes = was.bytes,
                                                .run_crcs = {}});
  }
  complete_quiesces();
  return session_->is_open() ? ok_status() : Status(StatusCode::kUnavailable);
}

/// Completes each write exactly once: a slot lands once, and the immediate contains the id of its
/// transfer.
Status RdmaGrants::immediate_received(size_t path, uint32_t immediate) {
  Slot* slot = &slots_[immediate % kRdmaTransfers];
  if (slot->state != State::granted || !slot->is_write || slot->path != path ||
      static_cast<uint32_t>(slot->id) != immediate) {
    shared_->metrics.stale_immediates.add();
    return ok_status();
  }
  return write_landed(slot);
}

Status RdmaGrants::finished(uint64_t id) {
  Slot* slot = find(id);
  if (slot == nullptr) return ok_status();
  if (!slot->is_write) {
    shared_->metrics.bytes_out.add(slot->bytes);
    clear(slot);
    complete_quiesces();
    return ok_status();
  }
  // The peer saw all requests of this write acknowledged over the lost queue pair, so it will not
  // use the second grant.
  if (slot->state == State::waiting || slot->state == State::granted) return write_landed(slot);
  return ok_status();
}

void RdmaGrants::abandoned(uint64_t id) {
  if (Slot* slot = find(id)) {
    clear(slot);
    complete_quiesces();
  }
}

Status RdmaGrants::unfinished(uint64_t id) {
  if (id > next_id_) return protocol_error("an unknown transfer is finished");
  while (unfinished_ < id) {
    Slot* slot = find(unfinished_++);
    if (slot == nullptr) continue;
    if (slot->state == State::landed) {
      clear(slot);
    } else if (slot->state == State::waiting && slot->queue_pair_was_lost && slot->is_write) {
      TERRACE_RETURN_IF_ERROR(write_landed(slot));
    }
  }
  return ok_status();
}

bool RdmaGrants::may_access_memory(uint64_t tag) const {
  return std::any_of(slots_.begin(), slots_.end(), [tag](const Slot& slot) {
    return slot.tag == tag && slot.state == State::granted;
  });
}

void RdmaGrants::quiesce(uint64_t tag, Op* op) {
  for (Slot& slot : slots_) {
    if (slot.tag != tag) continue;
    if (slot.state == State::waiting) refuse(&slot, StatusCode::kAborted);
    if (slot.state == State::granted && !std::exchange(slot.quiesced, true)) {
      session_->send_control({.type = RdmaRecordType::revoke, .id = slot.id});
    }
  }
  if (!may_access_memory(tag)) return shared_->loop->defer(op, ok_status());
  quiesces_.push_back({.tag = tag,
                       .op = op,
                       .release_at = shared_->loop->now() + shared_->options.release_timeout});
  session_->arm_release(quiesces_.back().release_at);
}

/// Defers the completions, because the handler or the user may be on the stack.
void RdmaGrants::complete_quiesces() {
  std::erase_if(quiesces_, [this](const Quiesce& quiesce) {
    if (may_access_memory(quiesce.tag)) return false;
    shared_->loop->defer(quiesce.op, ok_status());
    return true;
  });
}

void RdmaGrants::queue_pair_lost(size_t path) {
  for (Slot& slot : slots_) {
    if (slot.state == State::free || slot.path != path) continue;
    if (slot.state == State::landed) {
      session_->send_control({.type = RdmaRecordType::landed, .id = slot.id});
    } else if (slot.state == State::granted && slot.is_write && slot.id < unfinished_) {
      // The peer has finished the write, so it landed. Only its immediate was lost with the queue
      // pair.
      if (!write_landed(&slot).ok()) return;
    } else if (slot.state == State::granted) {
      granted_bytes_[path] -= slot.bytes;
      slot.state = State::waiting;
      slot.queue_pair_was_lost = true;
      if (slot.quiesced) refuse(&slot, StatusCode::kAborted);
    }
  }
  complete_quiesces();
  grant_waiting();
}

void RdmaGrants::grant_waiting() {
  for (uint64_t id = unfinished_; id < next_id_; ++id) {
    Slot* slot = find(id);
    if (slot != nullptr && slot->state == State::waiting) try_grant(slot);
  }
}

Nanos RdmaGrants::release_due(Nanos now) {
  Nanos next = Nanos::max();
  std::array<bool, kRdmaPathsMax> lost{};
  for (const Quiesce& quiesce : quiesces_) {
    if (quiesce.release_at > now) {
      next = std::min(next, quiesce.release_at);
      continue;
    }
    for (const Slot& slot : slots_) {
      if (slot.state == State::granted && slot.tag == quiesce.tag) lost[slot.path] = true;
    }
  }
  for (size_t path = 0; path < lost.size(); ++path) {
    if (lost[path]) session_->reset_data_queue_pair(path);
  }
  return next;
}

void RdmaGrants::end() {
  for (Slot& slot : slots_) {
    if (slot.state != State::free) clear(&slot);
  }
  for (const Quiesce& quiesce : std::exchange(quiesces_, {})) quiesce.op->done(ok_status());
}
}  // namespace terrace
