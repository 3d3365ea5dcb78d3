#include "storage/requests/staged_read.h"

#include <utility>

#include "base/check.h"
#include "base/gathered.h"
#include "base/loop/io_threads.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/nvme/staging.h"

namespace terrace {
namespace {

void finish(const std::shared_ptr<StagedRead>& read, Status result) {
  read->lease.reset();
  StoreParts& store = read->store;
  if (read->ended) read->ended(result);
  read->op->done(std::move(result));
  store.gate.leave();
}

std::shared_ptr<void> hold_of(const StagedRead& read) {
  if (read.arena != nullptr) return read.arena;
  return read.lease;
}

/// Computes the checksums of the units that have arrived, and calls `then` with the result of
/// `arrived`, or with `result` if that is an error.
template <class Then>
void check_arrival(const std::shared_ptr<StagedRead>& read, const Status& result, Then then) {
  if (!result.ok()) return then(result);
  read->units.memory.clear();
  for_each_run(read->memory, read->units_skip, read->units_bytes,
               [&read](const iovec& run) { read->units.memory.push_back(run); });
  const auto compute = [units = &read->units] { units->compute(); };
  const auto take = [read, then] { then(read->arrived(*read)); };
  if (read->store.io_threads != nullptr && read->units_bytes >= kHandOverBytesMin) {
    return read->store.io_threads->run(read->store.loop, compute, take);
  }
  compute();
  take();
}

void read_nvme(const std::shared_ptr<StagedRead>& read) {
  read->from = Tier::nvme;
  read->copy = read->store.index.extents(read->id)[0];
  TransferSpec transfer;
  transfer.kind = IoKind::read;
  add_pieces(read->store.index.extents(read->id), read->offset, read->memory, &transfer.pieces,
             kHandOverBytesMax);
  transfer.holds = {hold_of(*read)};
  transfer.done = [read](const Status& result) {
    // A medium error is as final as a failed checksum. A device that hangs says nothing about its
    // bytes.
    if (result.code() == StatusCode::kDataLoss) condemn(*read);
    check_arrival(read, result, [read](const Status& said) {
      // The object was moved meanwhile. The header names the extents, so an old header does not
      // match the new row. Read the new copy.
      const IndexEntry& entry = read->store.index[read->id];
      const bool moved = entry.has(IndexEntry::on_nvme) && !(entry.first_extent == read->copy);
      if (said.code() == StatusCode::kDataLoss && moved) return read_nvme(read);
      finish(read, said);
    });
  };
  read->store.nvme->transfer(std::move(transfer));
}

Status wait_for_buffer(const std::shared_ptr<StagedRead>& read);

/// Reads from HBM. After any error the copy there is dropped and another copy is read. The buffer
/// is not reused, because a device that hangs may still write to it.
void read_hbm(const std::shared_ptr<StagedRead>& read) {
  read->from = Tier::hbm;
  const auto checked = [read](const Status& said) {
    if (said.ok()) return finish(read, said);
    read->store.hbm->drop(read->id);
    if (read->lease != nullptr) read->lease->disown();
    read->lease.reset();
    read->arena.reset();
    if (Status refused = wait_for_buffer(read); !refused.ok()) finish(read, std::move(refused));
  };
  const auto done = [read, checked](const Status& result) { check_arrival(read, result, checked); };
  read->store.hbm->read(read->id, read->offset, read->memory, hold_of(*read), done);
}

void submit(const std::shared_ptr<StagedRead>& read) {
  StoreParts& store = read->store;
  read->memory.clear();
  if (read->arena != nullptr) {
    read->arena->memory(read->offset - read->arena_begin, read->bytes, &read->memory);
  } else {
    read->memory.push_back({read->buffer.data(), read->bytes});
  }
  if (store.hbm->serves(read->id, read->offset + read->bytes)) return read_hbm(read);
  if (store.index.extents(read->id).empty()) {
    // The object was quarantined while the read waited for a buffer.
    store.later([read] { finish(read, StatusCode::kDataLoss); });
    return;
  }
  read_nvme(read);
}

void submit_into(std::shared_ptr<StagingLease> lease, const std::shared_ptr<StagedRead>& read) {
  read->buffer = lease->buffer();
  read->lease = std::move(lease);
  submit(read);
}

/// Submits the read once it has a staging buffer.
Status wait_for_buffer(const std::shared_ptr<StagedRead>& read) {
  StoreParts& store = read->store;
  const std::span<const Extent> extents = store.index.extents(read->id);
  const StagingUser user{read->owner, extents.empty() ? uint16_t{0} : extents[0].device};
  if (std::shared_ptr<StagingLease> lease = store.staging->take(user)) {
    submit_into(std::move(lease), read);
    return ok_status();
  }
  store.metrics.staging_waits.add();
  return store.staging->wait(user, [read](std::shared_ptr<StagingLease> lease) {
    if (lease == nullptr) {
      return finish(read, error(StatusCode::kDeadlineExceeded, "no staging buffer came back"));
    }
    submit_into(std::move(lease), read);
  });
}
}  // namespace

void condemn(const StagedRead& read) {
  if (read.from == Tier::hbm) return read.store.hbm->damaged(read.id);
  const IndexEntry& entry = read.store.index[read.id];
  const bool same = entry.has(IndexEntry::on_nvme) && entry.first_extent == read.copy;
  if (same) read.store.catalog->quarantine(read.id, Tier::nvme);
}

Status start(const std::shared_ptr<StagedRead>& read) {
  TERRACE_CHECK(read->store.gate.enter());
  if (read->arena != nullptr || read->lease != nullptr) {
    submit(read);
    return ok_status();
  }
  Status refused = wait_for_buffer(read);
  if (!refused.ok()) read->store.gate.leave();
  return refused;
}
}  // namespace terrace
