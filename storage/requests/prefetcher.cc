#include "storage/requests/prefetcher.h"

#include <algorithm>

#include "base/check.h"
#include "storage/dram/arena.h"
#include "storage/placement/promoter.h"
#include "storage/requests/object_lookup.h"

namespace terrace {

Status Prefetcher::prefetch(NamespaceId ns, const ChunkKey& key, Op* op) {
  const std::optional<ObjectInfo> info = find_object(store_, ns, key);
  if (!info) return StatusCode::kNotFound;
  if ((info->tiers & mask_of(Tier::dram)) != 0) {
    store_.defer(op, ok_status());
    return ok_status();
  }
  TERRACE_CHECK(store_.gate.enter());
  Queue* const queue = info->tiers == mask_of(Tier::shared) ? &shared_ : &local_;
  queue->waiting.push_back({ns, key, info->logical_bytes, op});
  pump(queue);
  return ok_status();
}

void Prefetcher::pump(Queue* queue) {
  const uint64_t bytes_max = store_.arena->capacity_bytes() / kPartOfArena;
  while (!queue->waiting.empty() && queue->running.size() < queue->running_max) {
    const Wanted wanted = queue->waiting.front();
    if (!queue->running.empty() && queue->running_bytes + wanted.bytes > bytes_max) return;
    queue->waiting.pop_front();
    queue->running_bytes += wanted.bytes;
    Job* const job = &queue->running.emplace_back(this, queue, wanted);
    job->reader.prefetches_ = true;
    const Status started =
        store_.closing()
            ? closing()
            : reads_.open_reader(wanted.ns, wanted.key, kPromotionOwner, &job->reader, job);
    if (!started.ok()) store_.defer(job, started);
  }
}

/// The job's reader is open, and has no read in flight.
void Prefetcher::step(Job* job) {
  const uint32_t id = job->reader.id_;
  const IndexEntry& entry = store_.index[id];
  for (;;) {
    if (entry.has(IndexEntry::unlinked)) return end(job, StatusCode::kNotFound);
    if (entry.resident != kNoEntry) return end(job, ok_status());
    if (store_.closing()) return end(job, closing());
    const ReadPromotion* const promotion = job->reader.promotion();
    if (promotion == nullptr) break;
    if (!read_lacking(job, *promotion)) return;
  }
  if (!entry.has(IndexEntry::moving_up)) {
    return end(job, error(StatusCode::kResourceExhausted, "no room in dram; see dram_bytes"));
  }
  store_.promoter->promote(id, [this, job](const Status& result) { end(job, result); });
}

/// Reads as many of the next units as one read takes. False: the job's Op gets the result later.
bool Prefetcher::read_lacking(Job* job, const ReadPromotion& promotion) {
  ChunkReader* const reader = &job->reader;
  const ObjectLayout& layout = reader->layout();
  const ReadPromotion::Units lacking = promotion.lacking();
  const uint32_t section = layout.section_of_unit(lacking.first);
  const uint32_t first = lacking.first - layout.first_unit(section);
  uint32_t units = 1;
  for (; units < lacking.count; ++units) {
    const uint64_t bytes = layout.run_of_units(section, first, units + 1).bytes;
    if (bytes == 0 || bytes > kFramePayloadBytesMax) break;
  }
  if (reads_.read_resident(reader, section, first, units, &job->buffer)) return true;
  const Status started = reads_.read(reader, section, first, units, &job->buffer, job);
  if (!started.ok()) store_.defer(job, started);
  return false;
}

void Prefetcher::end(Job* job, const Status& result) {
  Queue* const queue = job->queue;
  Op* const op = job->wanted.op;
  queue->running_bytes -= job->wanted.bytes;
  queue->running.remove_if([job](const Job& each) { return &each == job; });
  op->done(result);
  pump(queue);
  store_.gate.leave();
}
}  // namespace terrace
