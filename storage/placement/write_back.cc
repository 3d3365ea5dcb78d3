#include "storage/placement/write_back.h"

#include <algorithm>
#include <cstring>
#include <string>
#include <utility>

#include "base/check.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/device/sector_memory.h"
#include "storage/dram/arena.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/first_use_verifier.h"
#include "storage/placement/nvme_write_admission.h"
#include "storage/placement/nvme_writer.h"
#include "storage/placement/relocator.h"
#include "storage/placement/retention_table.h"

namespace terrace {

void WriteBack::write_back(uint32_t id, bool urgent) {
  IndexEntry& entry = index_[id];
  const bool under_way = entry.has(IndexEntry::on_nvme) || entry.has(IndexEntry::persisting);
  if (!parts_.nvme->present() || under_way || entry.queued || entry.resident == kNoEntry) return;
  if (queue_.empty()) caught_up_ = parts_.clock->now();
  entry.queued = true;  // the queue holds every object at most once
  const Item item{id, entry.generation};
  if (urgent) {
    queue_.push_front(item);
  } else {
    queue_.push_back(item);
  }
  pump_soon();
}

void WriteBack::write_through(uint32_t id) {
  if (!parts_.nvme->present()) return;
  if (std::optional<double> price; parts_.admission->admits(id, &price)) {
    write_back(id, false);
  } else {
    parts_.metrics->demotions_unworthy.add();
  }
}

void WriteBack::write_or_defer(uint32_t id) {
  const bool is_deferred = !index_[id].retained && parts_.admission->defers(id);
  if (is_deferred) return parts_.metrics->demotions_deferred.add();
  write_through(id);
}

void WriteBack::write_admitted(const std::vector<uint32_t>& ids) {
  std::vector<Item> items;
  items.reserve(ids.size());
  for (const uint32_t id : ids) items.push_back({id, index_[id].generation});
  parts_.later([this, items = std::move(items)] {
    for (const Item& item : items) {
      if (index_.same(item.id, item.generation) != nullptr) write_back(item.id, false);
    }
  });
}

bool WriteBack::behind(Nanos since) const {
  return !queue_.empty() && parts_.clock->now() - caught_up_ >= since;
}

void WriteBack::write_back_all(const std::function<bool(uint32_t id)>& is_wanted,
                               const std::function<std::vector<uint32_t>(uint32_t id)>& admit) {
  const auto may_write = [&](uint32_t id) { return index_[id].retained || is_wanted(id); };
  for (uint32_t id = 0; id < index_.ids_end(); ++id) {
    const IndexEntry& entry = index_[id];
    if (!entry.has(IndexEntry::used) || entry.has(IndexEntry::unlinked)) continue;
    if (entry.has(IndexEntry::on_nvme) || !may_write(id)) continue;
    for (const uint32_t before : admit(id)) {
      if (may_write(before)) write_back(before, false);
    }
    write_back(id, false);
  }
}

/// Each job pins its objects. If the device stalls, a small DRAM must still have room for whole
/// prompts. Long objects wait for a common flush, so as many again keep the device busy.
uint64_t WriteBack::jobs_max_for(const Item& item) const {
  if (writing_bytes_ >= parts_.arena->capacity_bytes() / kPinnedShare) return 0;
  if (index_[item.id].stored_bytes() <= kUnbatchedBytesMax) return jobs_max();
  return 2 * kLongWritesPerFlush * parts_.metrics->device_count.get();
}

void WriteBack::pump() {
  while (!queue_.empty() && running_ < jobs_max_for(queue_.front())) {
    const Item item = queue_.front();
    if (small(item)) {
      const size_t count = batch_size();
      if (count == 0) return;  // wait for more objects, or for the running jobs
      if (start_batch(count)) return pump_later();  // copying a batch is enough for one turn
      continue;
    }
    queue_.pop_front();
    if (still_wanted(item)) start_write(item.id, false, IoPriority::background);
  }
}

/// For each object. While small ones wait for a full batch, one look at them in a turn is enough.
void WriteBack::pump_soon() {
  if (running_ > 0 && !queue_.empty() && small(queue_.front())) return pump_later();
  pump();
}

void WriteBack::pump_later() {
  if (std::exchange(pump_pending_, true)) return;
  parts_.later([this] {
    pump_pending_ = false;
    pump();
  });
}

/// Called when the item has left the queue. True if the object still has to be written.
bool WriteBack::still_wanted(const Item& item) {
  IndexEntry* const entry = index_.same(item.id, item.generation);
  if (entry == nullptr) return false;
  entry->queued = false;
  const bool under_way = entry->has(IndexEntry::on_nvme) || entry->has(IndexEntry::persisting);
  return !under_way && entry->resident != kNoEntry;
}

/// Pins the object and marks it as being written, until written().
void WriteBack::begin(uint32_t id) {
  writing_bytes_ += index_[id].stored_bytes();
  parts_.catalog->pin(id);
  index_[id].set(IndexEntry::persisting);
}

void WriteBack::start_write(uint32_t id, bool durable, IoPriority priority) {
  ++running_;
  begin(id);
  if (parts_.dram_copies->of(index_[id])->verified()) return write(id, durable, priority);
  parts_.first_use->verify(id, durable, [this, id, durable, priority](const Status& result) {
    if (!result.ok()) return write_done(id, result);
    write(id, durable, priority);
  });
}

void WriteBack::write(uint32_t id, bool durable, IoPriority priority) {
  StatusOr<NvmeWriteSpec> spec = parts_.write_spec_of(id, durable, priority);
  if (!spec.ok()) {
    parts_.metrics->crc_failures_dram.add();
    parts_.later([this, id, why = spec.status()] {
      parts_.catalog->quarantine(id, Tier::dram);
      write_done(id, why);
    });
    return;
  }
  spec->done = [this, id](StatusOr<NvmeCopy> result) { write_done(id, std::move(result)); };
  parts_.nvme_writer->start(std::move(*spec));
}

void WriteBack::write_done(uint32_t id, StatusOr<NvmeCopy> result) {
  --running_;
  written(id, std::move(result));
}

void WriteBack::written(uint32_t id, StatusOr<NvmeCopy> result) {
  IndexEntry& entry = index_[id];
  writing_bytes_ -= entry.stored_bytes();
  entry.clear(IndexEntry::persisting);
  if (result.ok()) {
    parts_.catalog->attach_nvme(id, *result);
    parts_.metrics->demotions.add();
  } else if (parts_.rows->failure().ok()) {  // else the object is not to blame
    entry.set(IndexEntry::write_failed);
  }
  const auto node = waiting_.extract(id);
  parts_.catalog->settle(id);
  if (!node.empty()) {
    for (const std::function<void(Status)>& then : node.mapped()) {
      if (!result.ok() || entry.has(IndexEntry::unlinked)) {
        then(result.ok() ? Status(StatusCode::kNotFound) : result.status());
      } else {
        make_durable(id, then);
      }
    }
  }
  parts_.catalog->unpin(id);
  parts_.space_changed();
  pump_soon();
}

void WriteBack::resume(uint32_t id) {
  if (waiting_.contains(id)) write_back(id, true);
}

void WriteBack::object_unlinked(uint32_t id) {
  const auto node = waiting_.extract(id);
  if (node.empty()) return;
  for (Then& then : node.mapped()) {
    parts_.later([then = std::move(then)] { then(StatusCode::kNotFound); });
  }
}

void WriteBack::make_durable(uint32_t id, Then then) {
  IndexEntry& entry = index_[id];
  if (entry.has(IndexEntry::on_nvme) && !parts_.nvme->serves({&entry.first_extent, 1})) {
    // The device may never answer again, so write the object to another one.
    return parts_.relocator->relocate(id, std::move(then));
  }
  if (entry.has(IndexEntry::durable)) {
    parts_.later([then = std::move(then)] { then(ok_status()); });
    return;
  }
  if (entry.has(IndexEntry::on_nvme)) return put_durable_row(id, std::move(then));
  parts_.admission->admit(id);
  waiting_[id].push_back(std::move(then));
  if (!entry.has(IndexEntry::persisting)) start_write(id, true, IoPriority::foreground);
}

/// A row is written only after its data was flushed, so making the row durable is enough.
void WriteBack::put_durable_row(uint32_t id, Then then) {
  parts_.catalog->pin(id);
  parts_.rows->put(parts_.catalog->current_row(id, parts_.retention->find(id)), true,
                   [this, id, then = std::move(then)](const Status& result) {
                     IndexEntry& entry = index_[id];
                     const bool there =
                         entry.has(IndexEntry::on_nvme) && !entry.has(IndexEntry::unlinked);
                     if (result.ok() && there) entry.set(IndexEntry::durable);
                     then(result.ok() && !there ? Status(StatusCode::kNotFound) : result);
                     parts_.catalog->unpin(id);
                   });
}

// Write-back of small objects, many in one write. Written one by one, each object costs a request,
// a flush and a turn of the metadata thread. A device writes 1 MiB in about the time of a few such
// writes.

/// Objects that are stored on one device, if possible next to each other.
struct WriteBack::Batch {
  struct One {
    uint32_t id = 0;
    ObjectHeader header;
    std::shared_ptr<NvmeSpace> space;
    uint32_t header_crc = 0;
  };
  std::vector<One> objects;
  std::shared_ptr<SectorMemory> memory;
};

bool WriteBack::small(const Item& item) const {
  const IndexEntry& entry = index_[item.id];
  return entry.generation == item.generation && entry.stored_bytes() <= kSmallBytes;
}

/// The number of objects at the head of the queue that form the next batch. 0: wait for more.
size_t WriteBack::batch_size() const {
  uint64_t bytes = 0;
  size_t count = 0;
  for (const Item& item : queue_) {
    if (!small(item)) return count;  // a batch cannot skip a large object
    const uint64_t more = ExtentMap::allocated_bytes(index_[item.id].stored_bytes());
    if (bytes + more > kBatchBytes) return count;
    bytes += more;
    ++count;
  }
  // The queue does not fill a batch. It is written anyway when no job runs, which is soon.
  return running_ == 0 ? count : 0;
}

bool WriteBack::start_batch(size_t count) {
  auto batch = std::make_shared<Batch>();
  std::vector<uint64_t> sizes;
  std::optional<uint16_t> device;
  for (; count > 0; --count) {
    const Item item = queue_.front();
    if (const std::optional<uint16_t> its = parts_.device_for(item.id)) {
      if (device && its != device) break;
      device = its;
    }
    queue_.pop_front();
    if (!still_wanted(item)) continue;
    const std::shared_ptr<ArenaSpace>& space = parts_.dram_copies->of(index_[item.id]);
    StatusOr<ObjectHeader> header = StatusCode::kUnavailable;
    if (space->verified()) header = read_arena_header(*space, index_[item.id]);
    if (!header.ok()) {
      start_write(item.id, false, IoPriority::background);  // verifies the object first
      continue;
    }
    batch->objects.push_back({item.id, std::move(*header), nullptr, 0});
    sizes.push_back(space->bytes());
  }
  NvmeSpaces spaces;
  // Writes that wait for space come first.
  const bool room = parts_.nvme_writer->wanted_bytes() == 0 && parts_.rows->failure().ok();
  if (sizes.size() > 1 && room) spaces = parts_.nvme->allocate_together(sizes, device);
  if (spaces.empty()) {
    for (const Batch::One& one : batch->objects) {
      start_write(one.id, false, IoPriority::background);
    }
    return false;
  }
  for (size_t i = 0; i < spaces.size(); ++i) batch->objects[i].space = std::move(spaces[i]);
  parts_.space_changed();
  write_batch(batch);
  return true;
}

/// Copies the objects into one buffer, each with the size of its space.
void WriteBack::gather(Batch* batch) {
  if (batch_memory_.empty()) {
    batch->memory = std::make_shared<SectorMemory>(kBatchBytes);
  } else {
    batch->memory = std::move(batch_memory_.back());
    batch_memory_.pop_back();
  }
  std::byte* at = batch->memory->span().data();
  std::vector<iovec> data;
  for (Batch::One& one : batch->objects) {
    const ArenaSpace& source = *parts_.dram_copies->of(index_[one.id]);
    const uint64_t header_bytes = uint64_t{index_[one.id].header_blocks} * kSectorBytes;
    one.header.extents = one.space->extents();
    encode(one.header, {at, header_bytes});
    one.header_crc = header_crc_of({at, header_bytes});
    at += header_bytes;
    data.clear();
    source.memory(header_bytes, source.bytes() - header_bytes, &data);
    for (const iovec& run : data) {
      std::memcpy(at, run.iov_base, run.iov_len);
      at += run.iov_len;
    }
    // The buffer still has the bytes of an earlier batch.
    const uint64_t padding = NvmeMap::bytes_of(one.header.extents) - source.bytes();
    std::memset(at, 0, padding);
    at += padding;
  }
}

void WriteBack::write_batch(const std::shared_ptr<Batch>& batch) {
  ++running_;
  for (const Batch::One& one : batch->objects) begin(one.id);
  gather(batch.get());
  std::vector<Extent> runs;
  for (const Batch::One& one : batch->objects) {
    for (const Extent& extent : one.space->extents()) append_extent(&runs, extent);
  }
  TransferSpec transfer;
  transfer.kind = IoKind::write;
  transfer.priority = IoPriority::background;
  const iovec memory{batch->memory->span().data(), NvmeMap::bytes_of(runs)};
  add_pieces(runs, 0, {&memory, 1}, &transfer.pieces);
  transfer.holds = {batch->memory};
  for (const Batch::One& one : batch->objects) transfer.holds.push_back(one.space);
  transfer.done = [this, batch](const Status& result) {
    // If the write hangs, the kernel may still use the memory.
    if (batch->memory.use_count() == 1 && batch_memory_.size() < jobs_max()) {
      batch_memory_.push_back(std::move(batch->memory));
    }
    if (!result.ok()) return batch_failed(batch, result);
    if (!parts_.flush) return put_rows(batch);
    parts_.nvme->sync(*batch->objects[0].space, [this, batch](const Status& synced) {
      if (!synced.ok()) return batch_failed(batch, synced);
      put_rows(batch);
    });
  };
  parts_.nvme->transfer(std::move(transfer));
}

/// Writes each object on its own. It may go to another device, or fail alone.
void WriteBack::batch_failed(const std::shared_ptr<Batch>& batch, const Status& why) {
  --running_;
  for (Batch::One& one : batch->objects) {
    if (why.code() == StatusCode::kDataLoss) {  // a medium error: the space is not used again
      parts_.nvme->withhold(one.space->extents());
      one.space->keep();
    }
    one.space.reset();
    ++running_;
    write(one.id, false, IoPriority::background);
  }
  batch->objects.clear();
}

void WriteBack::put_rows(const std::shared_ptr<Batch>& batch) {
  parts_.metrics->write_batches.add();
  parts_.metrics->write_batched_objects.add(batch->objects.size());
  for (Batch::One& one : batch->objects) {
    IndexEntry& entry = index_[one.id];
    if (entry.has(IndexEntry::unlinked)) {
      parts_.later([this, id = one.id] { written(id, StatusCode::kNotFound); });
      continue;
    }
    if (const Status failure = parts_.rows->failure(); !failure.ok()) {
      // Without a row the space is free at once.
      parts_.later([this, id = one.id, failure] { written(id, failure); });
      continue;
    }
    MetadataRow row = row_of(entry, one.space->extents(), parts_.retention->find(one.id));
    row.position = parts_.catalog->position_of(one.id);
    row.header_crc = one.header_crc;
    parts_.rows->put(
        std::move(row), false,
        [this, id = one.id, space = one.space, crc = one.header_crc, generation = entry.generation](
            const Status& result) { row_put(id, generation, space, crc, result); });
  }
  batch->objects.clear();
  --running_;
  pump_later();  // a flush ends several batches in one turn
}

/// A row that failed may have been written or not. Its space is free only when the row is certainly
/// deleted.
void WriteBack::row_put(uint32_t id, uint64_t generation, const std::shared_ptr<NvmeSpace>& space,
                        uint32_t header_crc, const Status& result) {
  if (result.ok()) return written(id, NvmeCopy{space, header_crc, false});
  const IndexEntry& entry = index_[id];
  parts_.rows->erase(entry.ns, entry.key, generation,
                     [this, id, space, result](const Status& gone) {
                       if (!gone.ok()) {
                         parts_.nvme->withhold(space->extents());
                         space->keep();
                       }
                       written(id, result);
                     });
}
}  // namespace terrace
