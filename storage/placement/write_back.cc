#include "storage/placement/write_back.h"

#include <cstring>
#include <string>
#include <utility>

#include "base/check.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/catalog/tier_prices.h"
#include "storage/device/sector_memory.h"
#include "storage/dram/arena.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/checkpoints.h"
#include "storage/placement/first_use_verifier.h"
#include "storage/placement/nvme_write_admission.h"
#include "storage/placement/nvme_writer.h"
#include "storage/placement/relocator.h"
#include "storage/placement/retention_table.h"
#include "storage/placement/write_spec.h"

namespace terrace {

void WriteBack::write_back(uint32_t id, bool urgent) {
  IndexEntry& entry = store_.index[id];
  const bool under_way = entry.has(IndexEntry::on_nvme) || entry.has(IndexEntry::persisting);
  if (!store_.nvme->present() || under_way || entry.queued || entry.resident == kNoEntry) return;
  if (queue_.empty()) caught_up_ = store_.loop->now();
  entry.queued = true;  // the queue holds every object at most once
  const Item item{id, entry.generation};
  if (urgent) {
    queue_.push_front(item);
  } else {
    queue_.push_back(item);
  }
  pump();
}

void WriteBack::write_through(uint32_t id) {
  if (!store_.nvme->present()) return;
  if (store_.admission->admits(id, store_.prices->nvme())) {
    write_back(id, false);
  } else {
    store_.metrics.demotions_unworthy.add();
  }
}

void WriteBack::write_admitted(const std::vector<uint32_t>& ids) {
  if (!store_.config.write_through) return;
  std::vector<Item> items;
  items.reserve(ids.size());
  for (const uint32_t id : ids) items.push_back({id, store_.index[id].generation});
  store_.later([this, items = std::move(items)] {
    for (const Item& item : items) {
      if (store_.index.same(item.id, item.generation) != nullptr) write_back(item.id, false);
    }
  });
}

bool WriteBack::behind(Nanos since) const {
  return !queue_.empty() && store_.loop->now() - caught_up_ >= since;
}

void WriteBack::write_back_all() {
  const bool has_room = store_.prices->nvme() == 0;
  for (uint32_t id = 0; id < store_.index.ids_end(); ++id) {
    const IndexEntry& entry = store_.index[id];
    if (!entry.has(IndexEntry::used) || entry.has(IndexEntry::unlinked)) continue;
    if (!store_.checkpoints->replaced(id) || entry.retained || has_room) write_back(id, false);
  }
}

/// Long objects wait for a common flush, so as many again keep the device busy. Each job pins its
/// object, which a small DRAM cannot afford.
uint64_t WriteBack::jobs_max_for(const Item& item) const {
  const uint64_t bytes = store_.index[item.id].stored_bytes(), twice = 2 * jobs_max();
  const bool affordable = twice * bytes <= store_.arena->capacity_bytes() / 4;
  return bytes > kUnbatchedBytesMax && affordable ? twice : jobs_max();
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

void WriteBack::pump_later() {
  if (std::exchange(pump_pending_, true)) return;
  store_.later([this] {
    pump_pending_ = false;
    pump();
  });
}

/// Called when the item has left the queue. True if the object still has to be written.
bool WriteBack::still_wanted(const Item& item) {
  IndexEntry* const entry = store_.index.same(item.id, item.generation);
  if (entry == nullptr) return false;
  entry->queued = false;
  const bool under_way = entry->has(IndexEntry::on_nvme) || entry->has(IndexEntry::persisting);
  return !under_way && entry->resident != kNoEntry;
}

/// Pins the object and marks it as being written, until written().
void WriteBack::begin(uint32_t id) {
  ++writing_;
  store_.catalog->pin(id);
  store_.index[id].set(IndexEntry::persisting);
}

void WriteBack::start_write(uint32_t id, bool durable, IoPriority priority) {
  ++running_;
  begin(id);
  if (store_.dram_copy(id)->verified()) return write(id, durable, priority);
  store_.first_use->verify(id, durable, [this, id, durable, priority](const Status& result) {
    if (!result.ok()) return write_done(id, result);
    write(id, durable, priority);
  });
}

void WriteBack::write(uint32_t id, bool durable, IoPriority priority) {
  StatusOr<NvmeWriteSpec> spec = write_spec_of(store_, id, durable, priority);
  if (!spec.ok()) {
    store_.metrics.crc_failures_dram.add();
    store_.later([this, id, why = spec.status()] {
      store_.catalog->quarantine(id, Tier::dram);
      write_done(id, why);
    });
    return;
  }
  spec->done = [this, id](StatusOr<NvmeCopy> result) { write_done(id, std::move(result)); };
  store_.nvme_writer->start(std::move(*spec));
}

void WriteBack::write_done(uint32_t id, StatusOr<NvmeCopy> result) {
  --running_;
  written(id, std::move(result));
}

void WriteBack::written(uint32_t id, StatusOr<NvmeCopy> result) {
  --writing_;
  IndexEntry& entry = store_.index[id];
  entry.clear(IndexEntry::persisting);
  if (result.ok()) {
    store_.catalog->attach_nvme(id, *result);
    store_.metrics.demotions.add();
  } else if (store_.rows->failure().ok()) {  // else the object is not to blame
    entry.set(IndexEntry::write_failed);
  }
  const auto node = waiting_.extract(id);
  store_.catalog->settle(id);
  if (!node.empty()) {
    for (const std::function<void(Status)>& then : node.mapped()) {
      if (!result.ok() || entry.has(IndexEntry::unlinked)) {
        then(result.ok() ? Status(StatusCode::kNotFound) : result.status());
      } else {
        make_durable(id, then);
      }
    }
  }
  store_.catalog->unpin(id);
  store_.space_changed();
  pump();
}

void WriteBack::resume(uint32_t id) {
  if (waiting_.contains(id)) write_back(id, true);
}

void WriteBack::object_unlinked(uint32_t id) {
  const auto node = waiting_.extract(id);
  if (node.empty()) return;
  for (Then& then : node.mapped()) {
    store_.later([then = std::move(then)] { then(StatusCode::kNotFound); });
  }
}

void WriteBack::make_durable(uint32_t id, Then then) {
  IndexEntry& entry = store_.index[id];
  if (entry.has(IndexEntry::on_nvme) && !store_.nvme->serves({&entry.first_extent, 1})) {
    // The device may never answer again, so write the object to another one.
    return store_.relocator->relocate(id, std::move(then));
  }
  if (entry.has(IndexEntry::durable)) {
    store_.later([then = std::move(then)] { then(ok_status()); });
    return;
  }
  if (entry.has(IndexEntry::on_nvme)) return put_durable_row(id, std::move(then));
  waiting_[id].push_back(std::move(then));
  if (!entry.has(IndexEntry::persisting)) start_write(id, true, IoPriority::foreground);
}

/// A row is written only after its data was flushed, so making the row durable is enough.
void WriteBack::put_durable_row(uint32_t id, Then then) {
  store_.catalog->pin(id);
  store_.rows->put(store_.catalog->current_row(id, store_.retention->find(id)), true,
                   [this, id, then = std::move(then)](const Status& result) {
                     IndexEntry& entry = store_.index[id];
                     const bool there =
                         entry.has(IndexEntry::on_nvme) && !entry.has(IndexEntry::unlinked);
                     if (result.ok() && there) entry.set(IndexEntry::durable);
                     then(result.ok() && !there ? Status(StatusCode::kNotFound) : result);
                     store_.catalog->unpin(id);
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
  const IndexEntry& entry = store_.index[item.id];
  return entry.generation == item.generation && entry.stored_bytes() <= kSmallBytes;
}

/// The number of objects at the head of the queue that form the next batch. 0: wait for more.
size_t WriteBack::batch_size() const {
  uint64_t bytes = 0;
  size_t count = 0;
  for (const Item& item : queue_) {
    if (!small(item)) return count;  // a batch cannot skip a large object
    const uint64_t more = ExtentMap::allocated_bytes(store_.index[item.id].stored_bytes());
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
    if (const std::optional<uint16_t> its = device_for(store_, item.id)) {
      if (device && its != device) break;
      device = its;
    }
    queue_.pop_front();
    if (!still_wanted(item)) continue;
    const std::shared_ptr<ArenaSpace>& space = store_.dram_copy(item.id);
    StatusOr<ObjectHeader> header = StatusCode::kUnavailable;
    if (space->verified()) header = read_arena_header(*space, store_.index[item.id]);
    if (!header.ok()) {
      start_write(item.id, false, IoPriority::background);  // verifies the object first
      continue;
    }
    batch->objects.push_back({item.id, std::move(*header), nullptr, 0});
    sizes.push_back(space->bytes());
  }
  NvmeSpaces spaces;
  // Writes that wait for space come first.
  const bool room = store_.nvme_writer->wanted_bytes() == 0 && store_.rows->failure().ok();
  if (sizes.size() > 1 && room) spaces = store_.nvme->allocate_together(sizes, device);
  if (spaces.empty()) {
    for (const Batch::One& one : batch->objects) {
      start_write(one.id, false, IoPriority::background);
    }
    return false;
  }
  for (size_t i = 0; i < spaces.size(); ++i) batch->objects[i].space = std::move(spaces[i]);
  store_.space_changed();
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
    const ArenaSpace& source = *store_.dram_copy(one.id);
    const uint64_t header_bytes = uint64_t{store_.index[one.id].header_blocks} * kSectorBytes;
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
    for (const Extent& extent : one.space->extents()) {
      if (!runs.empty() && runs.back().offset() + runs.back().bytes() == extent.offset()) {
        runs.back().blocks += extent.blocks;
      } else {
        runs.push_back(extent);
      }
    }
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
    if (!store_.config.flush_before_acknowledge) return put_rows(batch);
    store_.nvme->sync(*batch->objects[0].space, [this, batch](const Status& synced) {
      if (!synced.ok()) return batch_failed(batch, synced);
      put_rows(batch);
    });
  };
  store_.nvme->transfer(std::move(transfer));
}

/// Writes each object on its own. It may go to another device, or fail alone.
void WriteBack::batch_failed(const std::shared_ptr<Batch>& batch, const Status& why) {
  --running_;
  for (Batch::One& one : batch->objects) {
    if (why.code() == StatusCode::kDataLoss) {  // a medium error: the space is not used again
      store_.nvme->withhold(one.space->extents());
      one.space->keep();
    }
    one.space.reset();
    ++running_;
    write(one.id, false, IoPriority::background);
  }
  batch->objects.clear();
}

void WriteBack::put_rows(const std::shared_ptr<Batch>& batch) {
  store_.metrics.write_batches.add();
  store_.metrics.write_batched_objects.add(batch->objects.size());
  for (Batch::One& one : batch->objects) {
    IndexEntry& entry = store_.index[one.id];
    if (entry.has(IndexEntry::unlinked)) {
      store_.later([this, id = one.id] { written(id, StatusCode::kNotFound); });
      continue;
    }
    if (const Status failure = store_.rows->failure(); !failure.ok()) {
      // Without a row the space is free at once.
      store_.later([this, id = one.id, failure] { written(id, failure); });
      continue;
    }
    MetadataRow row = row_of(entry, one.space->extents(), store_.retention->find(one.id));
    row.position = store_.catalog->position_of(one.id);
    row.header_crc = one.header_crc;
    store_.rows->put(
        std::move(row), false,
        [this, id = one.id, space = one.space, crc = one.header_crc, generation = entry.generation](
            const Status& result) { row_put(id, generation, space, crc, result); });
  }
  batch->objects.clear();
  --running_;
  pump();
}

/// A row that failed may have been written or not. Its space is free only when the row is certainly
/// deleted.
void WriteBack::row_put(uint32_t id, uint64_t generation, const std::shared_ptr<NvmeSpace>& space,
                        uint32_t header_crc, const Status& result) {
  if (result.ok()) return written(id, NvmeCopy{space, header_crc, false});
  const IndexEntry& entry = store_.index[id];
  store_.rows->erase(entry.ns, entry.key, generation,
                     [this, id, space, result](const Status& gone) {
                       if (!gone.ok()) {
                         store_.nvme->withhold(space->extents());
                         space->keep();
                       }
                       written(id, result);
                     });
}
}  // namespace terrace
