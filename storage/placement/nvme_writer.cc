#include "storage/placement/nvme_writer.h"

#include <string>
#include <utility>

#include "base/check.h"
#include "base/loop/io_threads.h"
#include "storage/catalog/object_io.h"
#include "storage/device/sector_memory.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"

namespace terrace {

struct NvmeWriter::Job {
  NvmeWriteSpec spec;
  std::shared_ptr<NvmeSpace> space;
  uint32_t header_crc = 0;
  NvmeTier::DeviceIndexes failed;  // devices that were tried
  Nanos since{0};                  // when it began to wait for space
};

std::shared_ptr<EarlyWrite> NvmeWriter::begin_early(const std::shared_ptr<ArenaSpace>& source,
                                                    std::optional<uint16_t> device) {
  if (!waiting_.empty() || !parts_.rows->failure().ok()) return nullptr;
  auto early = std::make_shared<EarlyWrite>();
  early->space = parts_.nvme->allocate_on(device, source->bytes());
  if (early->space == nullptr) return nullptr;
  parts_.needs_space();
  early->source = source;
  return early;
}

void NvmeWriter::write_early(const std::shared_ptr<EarlyWrite>& early, uint64_t offset,
                             uint64_t bytes) {
  ++running_;
  ++early->running;
  TransferSpec transfer;
  transfer.kind = IoKind::write;
  transfer.priority = IoPriority::foreground;
  std::vector<iovec> data;
  early->source->memory(offset, bytes, &data);
  add_pieces(early->space->extents(), offset, data, &transfer.pieces);
  transfer.holds = {early->source, early->space};
  transfer.done = [this, early](const Status& result) {
    --running_;
    const bool first = result.code() == StatusCode::kDataLoss && !early->withheld;
    if (first) give_up_space(early->space, result);
    early->withheld |= first;
    early->status.update(result);
    if (--early->running == 0 && early->idle) std::exchange(early->idle, nullptr)();
  };
  parts_.nvme->transfer(std::move(transfer));
}

void NvmeWriter::start(NvmeWriteSpec spec) {
  ++running_;
  auto job = std::make_shared<Job>();
  job->spec = std::move(spec);
  if (Status index = parts_.rows->failure(); !index.ok()) {
    // The object could not be found after a restart, so its bytes are not written either.
    parts_.later([this, job, index = std::move(index)] { end(job, index); });
    return;
  }
  if (const std::shared_ptr<EarlyWrite> early = job->spec.early; early != nullptr) {
    job->space = early->space;
    if (early->running == 0) return write(job);
    early->idle = [this, job] { write(job); };
    return;
  }
  if (waiting_.empty())
    job->space = parts_.nvme->allocate_on(job->spec.device, job->spec.source->bytes());
  if (job->space != nullptr) return write(job);
  if (too_large(*job)) {
    parts_.later([this, job] { refuse(job); });
    return;
  }
  if (waiting_.size() >= kWaitingMax) {
    parts_.later([this, job] {
      end(job, error(StatusCode::kResourceExhausted, "4096 writes wait for nvme space"));
    });
    return;
  }
  job->since = parts_.clock->now();
  waiting_.push_back(job);
  parts_.needs_space();
}

bool NvmeWriter::retry() {
  const size_t before = waiting_.size();
  while (!waiting_.empty()) {
    const std::shared_ptr<Job> job = waiting_.front();
    job->space = parts_.nvme->allocate_on(job->spec.device, job->spec.source->bytes());
    if (job->space == nullptr && !too_large(*job)) break;
    waiting_.pop_front();
    if (job->space == nullptr) {
      refuse(job);
      continue;
    }
    const auto waited = std::chrono::duration_cast<microseconds>(parts_.clock->now() - job->since);
    parts_.metrics->time_to_free[kNvme].record_us(static_cast<uint64_t>(waited.count()));
    write(job);
  }
  return waiting_.size() < before;
}

bool NvmeWriter::too_large(const Job& job) const {
  return ExtentMap::allocated_bytes(job.spec.source->bytes()) > parts_.nvme->object_bytes_max();
}

void NvmeWriter::refuse(const std::shared_ptr<Job>& job) {
  parts_.metrics->nvme_too_large.add();
  end(job, error(StatusCode::kResourceExhausted,
                 "object " + job->spec.header.key.hex() + " of " +
                     std::to_string(job->spec.source->bytes()) +
                     " bytes: no device of nvme has more than " +
                     std::to_string(parts_.nvme->object_bytes_max()) + " bytes"));
}

void NvmeWriter::give_up_first() {
  if (waiting_.empty()) return;
  const std::shared_ptr<Job> job = waiting_.front();
  waiting_.pop_front();
  end(job, error(StatusCode::kResourceExhausted,
                 "the nvme tier has no room for " + std::to_string(job->spec.source->bytes()) +
                     " bytes: " + std::to_string(parts_.nvme->held_bytes()) + " of its " +
                     std::to_string(parts_.nvme->capacity_bytes()) +
                     " are pinned, or in use by readers, leases and writes; it does not fit beside "
                     "them: unpin objects, try again later, or make the tier larger"));
}

uint64_t NvmeWriter::wanted_bytes(size_t writes) const {
  uint64_t bytes = 0;
  for (auto job = waiting_.begin(); job != waiting_.end() && writes-- > 0; ++job)
    bytes += (*job)->spec.source->bytes();
  return bytes;
}

std::optional<uint16_t> NvmeWriter::wanted_device() const {
  return waiting_.empty() ? std::nullopt : waiting_.front()->spec.device;
}

void NvmeWriter::write(const std::shared_ptr<Job>& job) {
  NvmeWriteSpec& spec = job->spec;
  if (spec.early != nullptr && !spec.early->status.ok()) {
    parts_.later([this, job] { elsewhere(job, job->spec.early->status); });
    return;
  }
  parts_.needs_space();
  spec.header.extents = job->space->extents();
  TransferSpec transfer;
  transfer.kind = IoKind::write;
  transfer.priority = spec.priority;
  transfer.holds = {spec.source, job->space};
  std::vector<iovec> memory;
  spec.source->memory(0, spec.header_bytes, &memory);
  if (!spec.header_unused || memory.size() > 1) {
    const auto own = std::make_shared<SectorMemory>(spec.header_bytes);
    memory = {{own->span().data(), own->span().size()}};
    transfer.holds.push_back(own);
  }
  const std::span header(static_cast<std::byte*>(memory[0].iov_base), memory[0].iov_len);
  encode(spec.header, header);
  job->header_crc = header_crc_of(header);
  if (spec.early == nullptr) {
    spec.source->memory(spec.header_bytes, spec.source->bytes() - spec.header_bytes, &memory);
  }
  if (job->space->wants_zeros()) {
    const auto zeros = std::make_shared<SectorMemory>(NvmeMap::bytes_of(spec.header.extents) -
                                                      spec.source->bytes());
    std::ranges::fill(zeros->span(), std::byte{0});
    const iovec end{zeros->span().data(), zeros->span().size()};
    add_pieces(spec.header.extents, spec.source->bytes(), {&end, 1}, &transfer.pieces);
    transfer.holds.push_back(zeros);
  }
  add_pieces(spec.header.extents, 0, memory, &transfer.pieces, kHandOverBytesMax);
  transfer.done = [this, job](const Status& result) { written(job, result); };
  parts_.nvme->transfer(std::move(transfer));
}

/// After a medium error, withholds the space, so that no other object gets the bad blocks.
void NvmeWriter::give_up_space(const std::shared_ptr<NvmeSpace>& space, const Status& why) {
  if (why.code() != StatusCode::kDataLoss) return;
  parts_.nvme->withhold(space->extents());
  space->keep();
}

void NvmeWriter::written(const std::shared_ptr<Job>& job, const Status& result) {
  if (!result.ok()) {
    give_up_space(job->space, result);
    return elsewhere(job, result);
  }
  if (!parts_.flush) return put_row(job);
  const auto then = [this, job](const Status& synced) {
    if (!synced.ok()) return elsewhere(job, synced);
    put_row(job);
  };
  parts_.nvme->sync(*job->space, then, job->spec.priority);
}

/// The whole object is in DRAM, so it does not matter how much of it was written.
void NvmeWriter::elsewhere(const std::shared_ptr<Job>& job, const Status& why) {
  job->failed.push_back(job->space->device_index());
  std::shared_ptr<NvmeSpace> space = parts_.nvme->allocate(job->spec.source->bytes(), job->failed);
  if (space == nullptr) return end(job, why);
  parts_.metrics->device_retries.add();
  job->spec.early.reset();
  job->space = std::move(space);
  write(job);
}

void NvmeWriter::put_row(const std::shared_ptr<Job>& job) {
  const NvmeWriteSpec& spec = job->spec;
  // Then the row is certainly not written, and the space is free again.
  if (const Status index = parts_.rows->failure(); !index.ok()) return end(job, index);
  if (spec.wanted && !spec.wanted()) return end(job, StatusCode::kNotFound);
  MetadataRow row;
  row.key = spec.header.key;
  row.ns = spec.header.ns;
  row.generation = spec.header.generation;
  row.logical_bytes = spec.logical_bytes;
  row.stored_bytes = spec.source->bytes();
  row.sections = static_cast<uint32_t>(spec.header.sections.size());
  row.header_crc = job->header_crc;
  row.header_bytes = static_cast<uint32_t>(spec.header_bytes);
  const ObjectHints hints = hints_of(spec.header);
  row.kept = spec.kept ? spec.kept : hints.kept;
  row.worth = hints.worth;
  row.position = spec.position;
  set_extents(&row, job->space->extents());
  parts_.rows->put(std::move(row), spec.durable, [this, job](const Status& result) {
    if (!result.ok()) {
      parts_.metrics->device_errors.add();
      return take_back(job, result);
    }
    end(job, NvmeCopy{job->space, job->header_crc, job->spec.durable});
  });
}

/// The row may have been written or not. Its space is free only when the row is certainly deleted.
void NvmeWriter::take_back(const std::shared_ptr<Job>& job, const Status& why) {
  if (job->spec.has_row) {
    parts_.nvme->withhold(job->space->extents());
    job->space->keep();
    return end(job, why);
  }
  const ObjectHeader& header = job->spec.header;
  parts_.rows->erase(header.ns, header.key, header.generation, [this, job, why](const Status& s) {
    if (!s.ok()) {
      parts_.nvme->withhold(job->space->extents());
      job->space->keep();
    }
    end(job, why);
  });
}

void NvmeWriter::end(const std::shared_ptr<Job>& job, StatusOr<NvmeCopy> result) {
  --running_;
  const auto done = std::move(job->spec.done);
  job->spec.source.reset();
  job->spec.early.reset();
  job->space.reset();
  done(std::move(result));
}
}  // namespace terrace
