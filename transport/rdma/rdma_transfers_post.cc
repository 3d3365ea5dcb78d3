// Turns granted transfers into requests of a queue pair, on registered memory or through a bounce
// buffer.
#include <algorithm>
#include <array>
#include <cstring>

#include "base/check.h"
#include "transport/rdma/rdma_transfers.h"

namespace terrace {
namespace {

void copy_in(std::span<const iovec> from, std::span<std::byte> into) {
  for (const iovec& piece : from) {
    std::memcpy(into.data(), piece.iov_base, piece.iov_len);
    into = into.subspan(piece.iov_len);
  }
}
}  // namespace

bool RdmaTransfers::post_granted() {
  std::deque<uint64_t> waits;
  while (!to_post_.empty() && bounced_this_turn_ < shared_->options.turn_bytes_max) {
    const uint64_t id = to_post_.front();
    to_post_.pop_front();
    Transfer* transfer = find(id);
    if (transfer == nullptr) continue;
    if (transfer->state != State::granted && transfer->state != State::posted) continue;
    if (transfer->state == State::granted && !prepare(transfer)) {
      waits.push_back(id);
      continue;
    }
    const Posted posted = post(transfer);
    if (posted == Posted::waits) waits.push_back(id);
    if (posted == Posted::queue_pair_failed) session_->reset_data_queue_pair(transfer->path);
  }
  const bool more = !to_post_.empty();
  to_post_.insert(to_post_.begin(), waits.begin(), waits.end());
  return more;
}

bool RdmaTransfers::all_local(const Transfer& transfer, size_t device) const {
  return std::all_of(transfer.pieces.begin(), transfer.pieces.end(), [&](const iovec& piece) {
    auto rest = std::span(static_cast<const std::byte*>(piece.iov_base), piece.iov_len);
    while (!rest.empty()) {
      const RdmaMemory::Local local = shared_->memory->find_local(device, rest);
      if (local.bytes == 0) return false;
      rest = rest.subspan(local.bytes);
    }
    return true;
  });
}

/// Chooses the memory to post: the pieces themselves, or a bounce buffer. False: no bounce buffer
/// is free.
bool RdmaTransfers::prepare(Transfer* transfer) {
  if (!transfer->bounce.empty()) return true;  // granted a second time
  if (all_local(*transfer, session_->nic_of(transfer->path))) {
    transfer->from = transfer->pieces;
    return true;
  }
  transfer->bounce = shared_->memory->take_bounce(transfer->bytes);
  if (transfer->bounce.empty()) {
    shared_->bounce_wanted = true;
    return false;
  }
  if (transfer->is_write) copy_in(transfer->pieces, transfer->bounce);
  transfer->from = {{transfer->bounce.data(), transfer->bytes}};
  bounced_this_turn_ += transfer->bytes;
  shared_->metrics.bounced_bytes.add(transfer->bytes);
  return true;
}

/// Fills `into` with local pieces of at most `entry_left` bytes and advances the cursor. Returns
/// the number of bytes.
uint32_t RdmaTransfers::gather(Transfer* transfer, size_t device, uint32_t entry_left,
                               std::span<ibv_sge> into, size_t* count) {
  uint32_t total = 0;
  for (*count = 0; *count < into.size() && total < entry_left;) {
    const iovec& piece = transfer->from[transfer->piece];
    const auto rest = std::span(static_cast<const std::byte*>(piece.iov_base), piece.iov_len)
                          .subspan(transfer->piece_done);
    const RdmaMemory::Local local = shared_->memory->find_local(
        device, rest.first(std::min<size_t>(rest.size(), entry_left - total)));
    // prepare() found it registered, and it stays borrowed until completion.
    TERRACE_CHECK(local.bytes > 0);
    into[(*count)++] = {.addr = reinterpret_cast<uint64_t>(rest.data()),
                        .length = static_cast<uint32_t>(local.bytes),
                        .lkey = local.key};
    total += static_cast<uint32_t>(local.bytes);
    transfer->piece_done += local.bytes;
    if (transfer->piece_done == piece.iov_len) {
      ++transfer->piece;
      transfer->piece_done = 0;
    }
  }
  return total;
}

RdmaTransfers::Posted RdmaTransfers::post(Transfer* transfer) {
  RdmaQueuePair* queue_pair = session_->data_queue_pair(transfer->path);
  if (queue_pair == nullptr) return Posted::waits;  // the queue pair was lost after the grant
  std::array<ibv_sge, RdmaQueuePair::kPiecesMax> entries{};
  while (transfer->entry < transfer->grant.size()) {
    if (queue_pair->free_slots() == 0) return Posted::waits;
    const RdmaGrantEntry& entry = transfer->grant[transfer->entry];
    ibv_send_wr request{};
    size_t count = 0;
    const uint32_t bytes = gather(transfer, session_->nic_of(transfer->path),
                                  entry.length - static_cast<uint32_t>(transfer->entry_done),
                                  std::span(entries).first(queue_pair->pieces_max()), &count);
    request.sg_list = entries.data();
    request.num_sge = static_cast<int>(count);
    request.wr.rdma.remote_addr = entry.address + transfer->entry_done;
    request.wr.rdma.rkey = entry.key;
    transfer->entry_done += bytes;
    if (transfer->entry_done == entry.length) {
      ++transfer->entry;
      transfer->entry_done = 0;
    }
    const bool last = transfer->entry == transfer->grant.size();
    request.opcode = IBV_WR_RDMA_READ;
    if (transfer->is_write) {
      request.opcode = last ? IBV_WR_RDMA_WRITE_WITH_IMM : IBV_WR_RDMA_WRITE;
      request.imm_data = htobe32(static_cast<uint32_t>(transfer->id));
    }
    transfer->state = State::posted;
    if (!queue_pair->post(&request, last, last ? transfer->id : 0).ok())
      return Posted::queue_pair_failed;
  }
  return Posted::all;
}
}  // namespace terrace
