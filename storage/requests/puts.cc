#include "storage/requests/puts.h"

#include <string>
#include <utility>

#include "storage/catalog/object_io.h"
#include "storage/catalog/object_reachable.h"
#include "storage/dram/arena.h"
#include "storage/placement/evictor.h"
#include "storage/placement/nvme_writer.h"
#include "storage/placement/retention_table.h"

namespace terrace {

/// The durability that the put needs. If it replaces a durable or pinned object on a device that
/// does not answer, the new copy must be durable, too.
Durability Puts::durability_of(const PutSpec& spec) const {
  const uint32_t old = store_.index.find(spec.ns, spec.key);
  if (spec.durability != Durability::memory || old == kNoEntry || is_reachable(store_, old)) {
    return spec.durability;
  }
  const IndexEntry& entry = store_.index[old];
  return entry.has(IndexEntry::durable) || entry.retained ? Durability::nvme : Durability::memory;
}

ChunkWriter::~ChunkWriter() {
  if (puts_ != nullptr) puts_->abandon(put_);
}

Status Puts::open_writer(PutSpec spec, ChunkWriter* writer, Op* op) {
  TERRACE_CHECK(writer->puts_ == nullptr);
  TERRACE_ASSIGN_OR_RETURN(writer->put_, open(std::move(spec), op));
  writer->puts_ = this;
  writer->layout_.emplace(writer->put_->header_bytes, writer->put_->header);
  return ok_status();
}

StatusOr<std::shared_ptr<Put>> Puts::open(PutSpec spec, Op* op) {
  StoreMetrics& metrics = store_.metrics;
  spec.durability = durability_of(spec);
  if (const Status valid = validate(spec); !valid.ok()) {
    metrics.puts_refused_invalid.add();
    return valid;
  }
  if (const Status possible = check_durability(spec); !possible.ok()) {
    metrics.puts_refused_device.add();
    return possible;
  }
  if (in_flight_ >= store_.config.puts_in_flight_max) {
    metrics.puts_refused_in_flight.add();
    return error(StatusCode::kResourceExhausted,
                 "put: " + std::to_string(in_flight_) + " puts in flight, the limit");
  }
  auto put = std::make_shared<Put>();
  put->spec = std::move(spec);
  put->op = op;
  put->header.key = put->spec.key;
  put->header.ns = put->spec.ns;
  put->header.raw_key = put->spec.raw_key;
  put->header.user_meta = put->spec.user_meta;
  put->header.sections = put->spec.sections;
  set_hints(
      &put->header,
      retention_record_of(put->spec.retention, 0),  // only the size of the record matters here
      pack_worth(put->spec.worth));
  put->logical_bytes = total_bytes(put->spec.sections);
  uint32_t units = 0;
  for (const SectionSpec& section : put->spec.sections) units += units_of(section.bytes);
  put->header.unit_crcs.resize(units);
  put->landed.resize(units);
  put->missing = units;
  const StoredSizes sizes = stored_sizes(put->header);
  put->header_bytes = sizes.header_bytes;
  put->stored_bytes = sizes.stored_bytes;

  if (const uint32_t id = readable(put->spec); id != kNoEntry) {
    answer_duplicate(put, id);
    return put;
  }
  const ObjectName name{put->spec.ns, put->spec.key};
  if (const auto it = lines_.find(name); it != lines_.end()) {
    metrics.puts_waited.add();
    put->counted = true;
    ++in_flight_;
    it->second.waiting.push_back(put);
    return put;
  }
  TERRACE_RETURN_IF_ERROR(take_space(*put));
  put->counted = true;
  ++in_flight_;
  lines_[name].first = put;
  store_.defer(std::exchange(put->op, nullptr), ok_status());
  return put;
}

/// Returns the object that makes this put a duplicate, or kNoEntry. A copy on a device that does
/// not answer does not count: the new object replaces it, but only once the new one is stored.
uint32_t Puts::readable(const PutSpec& spec) const {
  const uint32_t id = store_.index.find(spec.ns, spec.key);
  return is_reachable(store_, id) ? id : kNoEntry;
}

Status Puts::take_space(Put& put) {
  if (store_.index.count() + in_flight_ >= store_.config.objects_max) {
    store_.metrics.puts_refused_space.add();
    store_.evictor->kick();
    return error(StatusCode::kResourceExhausted,
                 "put: objects_max=" + std::to_string(store_.config.objects_max) + " reached");
  }
  // The last check, because it may evict objects for this one.
  if (Status quota = check_quotas(put); !quota.ok()) {
    store_.metrics.puts_refused_quota.add();
    return quota;
  }
  const uint64_t capacity = store_.arena->capacity_bytes();
  if (put.stored_bytes <= capacity) {
    put.space = store_.evictor->dram_space(store_.domains.of(put.spec.ns), put.stored_bytes, true);
  }
  if (put.space == nullptr) {
    store_.metrics.puts_refused_space.add();
    return no_room(put);
  }
  clear_padding(*put.space, ObjectLayout(put.header_bytes, put.header));
  put.reserved = reserve(put);
  return ok_status();
}

void Puts::over(const std::shared_ptr<Put>& put) {
  forget(*put);
  const auto it = lines_.find({put->spec.ns, put->spec.key});
  if (it == lines_.end() || it->second.first != put) return;
  std::list<std::shared_ptr<Put>> waiting = std::move(it->second.waiting);
  lines_.erase(it);
  while (!waiting.empty()) {
    const std::shared_ptr<Put> next = waiting.front();
    waiting.pop_front();
    if (const uint32_t id = readable(next->spec); id != kNoEntry) {
      answer_duplicate(next, id);
      continue;
    }
    if (const Status space = take_space(*next); !space.ok()) {
      store_.later([this, next, space] { finish(next, space); });
      continue;
    }
    Line& line = lines_[{next->spec.ns, next->spec.key}];
    line.first = next;
    line.waiting = std::move(waiting);
    if (next->op != nullptr) store_.defer(std::exchange(next->op, nullptr), ok_status());
    return;
  }
}

/// Ends the put, and completes its Op unless the writer was destroyed.
void Puts::finish(const std::shared_ptr<Put>& put, Status result) {
  forget(*put);
  if (Op* const op = std::exchange(put->op, nullptr); op != nullptr) op->done(std::move(result));
}

void Puts::forget(Put& put) {
  if (put.counted) --in_flight_;
  put.counted = false;
  put.reserved.reset();
  put.space.reset();
  put.early.reset();
}

void Puts::cancel_open(ChunkWriter* writer) {
  const std::shared_ptr<Put> put = writer->put_;
  if (put == nullptr) return;
  const auto it = lines_.find({put->spec.ns, put->spec.key});
  if (it == lines_.end() || std::erase(it->second.waiting, put) == 0) return;
  forget(*put);
  store_.defer(std::exchange(put->op, nullptr), StatusCode::kCancelled);
}

void Puts::abandon(const std::shared_ptr<Put>& put) {
  put->op = nullptr;
  if (put->committing) return;  // the commit ends it
  const auto it = lines_.find({put->spec.ns, put->spec.key});
  if (it != lines_.end() && it->second.first == put) {
    store_.metrics.puts_abandoned.add();
    over(put);
    return;
  }
  if (it != lines_.end()) std::erase(it->second.waiting, put);
  forget(*put);
}
}  // namespace terrace
