#include "storage/placement/relocator.h"

#include <utility>
#include <vector>

#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/first_use_verifier.h"
#include "storage/placement/nvme_writer.h"
#include "storage/placement/promoter.h"
#include "storage/placement/retention_table.h"
#include "storage/placement/write_spec.h"

namespace terrace {

Status Relocator::check_idle(uint32_t id) const {
  const IndexEntry& entry = store_.index[id];
  const bool writing =
      entry.has(IndexEntry::persisting) || entry.has(IndexEntry::row_pending) || is_copying(id);
  if (!entry.has(IndexEntry::on_nvme) || writing || store_.catalog->nvme_copy_replaced(id)) {
    return error(StatusCode::kFailedPrecondition, "it is being written or moved: try again");
  }
  return ok_status();
}

void Relocator::refuse(Then then, Status why) {
  store_.later([then = std::move(then), why = std::move(why)] { then(why); });
}

void Relocator::duplicate(uint32_t id, Then then) {
  const IndexEntry& entry = store_.index[id];
  NvmeTier::DeviceIndexes avoid{entry.first_extent.device};
  while (const Second second = store_.nvme->best_device(avoid)) {
    // Otherwise the write would fall back to the object's own device.
    if (store_.nvme->can_take(*second, entry.stored_bytes()))
      return copy(id, second, std::move(then));
    avoid.push_back(*second);
  }
  refuse(std::move(then), error(StatusCode::kResourceExhausted, "no other device takes objects"));
}

void Relocator::drop_spare(uint32_t id, Then then) {
  if (const Status idle = check_idle(id); !idle.ok()) return refuse(std::move(then), idle);
  store_.catalog->pin(id);
  store_.index[id].set(IndexEntry::persisting);
  store_.catalog->retire_spare(id);
  write_row(id, then, ok_status());
}

void Relocator::copy(uint32_t id, Second second, Then then) {
  if (const Status idle = check_idle(id); !idle.ok()) return refuse(std::move(then), idle);
  const IndexEntry& entry = store_.index[id];
  store_.catalog->pin(id);
  copying_.insert(id);
  const uint64_t generation = entry.generation;
  store_.promoter->promote(
      id, [this, id, second, generation, then = std::move(then)](const Status& result) {
        Status said = result;
        const IndexEntry* const now = store_.index.same(id, generation);
        if (said.ok() && now == nullptr) said = StatusCode::kNotFound;
        if (said.ok() && now->resident == kNoEntry) {
          said = error(StatusCode::kResourceExhausted, "no room in dram for it");
        }
        if (said.ok() && now->has(IndexEntry::persisting)) {
          said = error(StatusCode::kFailedPrecondition, "it is being written: try again");
        }
        if (!said.ok()) {
          copying_.erase(id);
          store_.catalog->unpin(id);
          return then(said);
        }
        store_.index[id].set(IndexEntry::persisting);  // makes an unlink() wait until end()
        if (store_.dram_copy(id)->verified()) return write(id, second, then);
        store_.first_use->verify(id, true, [this, id, second, then](const Status& good) {
          if (good.ok()) return write(id, second, then);
          end(id, then, good);
        });
      });
}

void Relocator::end(uint32_t id, const Then& then, const Status& result) {
  copying_.erase(id);
  store_.index[id].clear(IndexEntry::persisting);
  store_.catalog->settle(id);
  store_.catalog->unpin(id);
  then(result);
}

void Relocator::write_row(uint32_t id, const Then& then, const Status& result) {
  store_.rows->put(store_.catalog->current_row(id, store_.retention->find(id)), true,
                   [this, id, result, then](const Status& row) {
                     if (!row.ok()) store_.catalog->withhold_replaced_copy(id);
                     end(id, then, row.ok() ? result : row);
                   });
}

void Relocator::write(uint32_t id, Second second, const Then& then) {
  // Other copies may have taken the room while this object was read.
  if (second && !store_.nvme->can_take(*second, store_.index[id].stored_bytes())) {
    return end(id, then, error(StatusCode::kResourceExhausted, "the other device is full"));
  }
  const auto written = [this, id, second, then](const StatusOr<NvmeCopy>& copy) {
    const Status said = replace(id, copy, second.has_value());
    if (!copy.ok()) return end(id, then, said);
    // The object was removed meanwhile, and a newer object of the same name may already have a row.
    if (store_.index[id].has(IndexEntry::unlinked)) return end(id, then, StatusCode::kNotFound);
    // Write the row again. Meanwhile a change of the pin may have written a row that names the old
    // copy, or the new row may lack that change. Rows are written in the order in which they are
    // queued.
    write_row(id, then, said);
  };
  StatusOr<NvmeWriteSpec> spec = write_spec_of(store_, id, true, IoPriority::background);
  if (!spec.ok()) return store_.later([written, why = spec.status()] { written(why); });
  spec->has_row = true;
  if (second) spec->device = second;
  spec->done = written;
  store_.nvme_writer->start(std::move(*spec));
}

/// kResourceExhausted: the new copy is again on the device or in the space that the object had to
/// leave.
Status Relocator::replace(uint32_t id, const StatusOr<NvmeCopy>& copy, bool keep_old) {
  if (!copy.ok()) return copy.status();
  const std::span<const Extent> held = store_.index.extents(id);
  const std::vector<Extent> old(held.begin(), held.end());
  const std::vector<Extent>& now = copy->space->extents();
  store_.catalog->replace_nvme_copy(id, *copy, keep_old && now[0].device != old[0].device);
  const bool left =
      now[0].device != old[0].device || (store_.nvme->barred(old) && !store_.nvme->barred(now));
  return left ? ok_status() : error(StatusCode::kResourceExhausted, "no other place took it");
}
}  // namespace terrace
