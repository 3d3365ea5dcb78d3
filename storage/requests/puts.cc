#include "storage/requests/puts.h"

#include <algorithm>
#include <cstring>
#include <string>
#include <utility>

#include "base/cold_key.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/catalog/object_reachable.h"
#include "storage/catalog/purge_guard.h"
#include "storage/dram/arena.h"
#include "storage/format/unit_crcs.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/checkpoints.h"
#include "storage/placement/eviction_guard.h"
#include "storage/placement/first_use_verifier.h"
#include "storage/placement/namespace_quota.h"
#include "storage/placement/nvme_write_admission.h"
#include "storage/placement/nvme_writer.h"
#include "storage/placement/reclaimer.h"
#include "storage/placement/retention_table.h"
#include "storage/placement/segment_devices.h"
#include "storage/placement/slab_balancer.h"
#include "storage/placement/write_back.h"
#include "storage/policy/prompt_units.h"
#include "storage/publishing/shared_publisher.h"
#include "storage/shared/shared_tier.h"

namespace terrace {

/// The objects whose guarantees the put takes over. It also replaces an object on a device that
/// does not answer.
std::vector<uint32_t> Puts::replaced_by(const PutSpec& spec) const {
  std::vector<uint32_t> ids;
  const uint32_t old = store_.index.find(spec.ns, spec.key);
  if (old != kNoEntry && (spec.replace || !is_reachable(store_, old))) ids.push_back(old);
  const uint32_t other = spec.replace ? store_.index.find(spec.ns, cold_key(spec.key)) : kNoEntry;
  if (other != kNoEntry) ids.push_back(other);
  return ids;
}

Durability Puts::durability_of(const PutSpec& spec) const {
  if (spec.replace && store_.shared->has(spec.ns, spec.key)) return Durability::shared;
  const auto durable = [this](uint32_t id) {
    const IndexEntry& entry = store_.index[id];
    return entry.has(IndexEntry::durable) || (entry.retained && entry.has(IndexEntry::on_nvme));
  };
  return spec.durability == Durability::memory && std::ranges::any_of(replaced_by(spec), durable)
             ? Durability::nvme
             : spec.durability;
}

/// The retention that the put's object has if it is committed at `now_s`.
RetentionRecord Puts::retention_of(const Put& put, int64_t now_s) {
  RetentionRecord kept = retention_record_of(put.spec.retention, now_s);
  // A copy is as old as its source, whose remaining life it has as its TTL.
  // An expiry alone would pass for the result of a maximum age.
  const bool expires = put.max_age.count() > 0 || kept.expires_s != 0;
  if (expires && !put.has_source) kept.saved_s = static_cast<uint32_t>(now_s);
  kept.limit_age(put.max_age, now_s);
  return kept;
}

Status Puts::check_not_purged(const PutSpec& spec) const {
  if (spec.is_second_save && store_.purges->max_age(spec.ns).count() > 0) {
    return error(StatusCode::kAborted, "put: the tenant has got a max_age since the first save");
  }
  if (spec.is_second_save && spec.purge_stamp < store_.purges->second_save_stamp_min()) {
    return error(StatusCode::kAborted,
                 "put: the node has started since the first save, and may have missed a purge");
  }
  const RetentionRecord tags = retention_record_of(spec.retention, 0);
  if (!store_.purges->forbids(spec.ns, tags, spec.purge_stamp.value_or(0))) return ok_status();
  return error(StatusCode::kAborted, "put: a purge has selected the object meanwhile");
}

ChunkWriter::~ChunkWriter() {
  if (puts_ != nullptr) puts_->abandon(put_);
}

Status Puts::open_writer(PutSpec spec, ChunkWriter* writer, Op* op) {
  TERRACE_CHECK(writer->puts_ == nullptr);
  TERRACE_ASSIGN_OR_RETURN(writer->put_, open(std::move(spec), op));
  writer->puts_ = this;
  writer->layout_ = &*writer->put_->layout;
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
  const bool has_source = spec.copy || spec.purge_stamp;
  if (!spec.purge_stamp) spec.purge_stamp = store_.purges->stamp_of_put(spec.ns, spec.copy);
  TERRACE_RETURN_IF_ERROR(check_not_purged(spec));
  if (in_flight_ >= store_.config.puts_in_flight_max) {
    metrics.puts_refused_in_flight.add();
    return error(StatusCode::kResourceExhausted,
                 "put: " + std::to_string(in_flight_) + " puts in flight, the limit");
  }
  auto put = std::make_shared<Put>();
  put->spec = std::move(spec);
  put->states_position = put->spec.position.known();
  put->op = op;
  put->has_source = has_source;
  put->max_age = store_.purges->max_age(put->spec.ns);
  put->header.key = put->spec.key;
  put->header.ns = put->spec.ns;
  put->header.raw_key = put->spec.raw_key;
  put->header.user_meta = put->spec.user_meta;
  put->header.sections = std::move(put->spec.sections);
  set_hints(&put->header, retention_of(*put, 0),  // only the size of the record matters here
            pack_worth(put->spec.worth));
  put->header_bytes = stored_sizes(put->header).header_bytes;
  const ObjectLayout& layout = put->layout.emplace(put->header_bytes, put->header);
  put->stored_bytes = layout.stored_bytes();
  put->logical_bytes = layout.logical_bytes();
  put->header.unit_crcs.resize(layout.units());
  put->landed.resize(layout.units());
  put->missing = layout.units();

  if (const uint32_t id = readable(put->spec); id != kNoEntry) {
    answer_duplicate(put, id);
    return put;
  }
  const ObjectName name{put->spec.ns, put->spec.key};
  if (const auto it = lines_.find(name); it != lines_.end()) {
    metrics.puts_waited.add();
    count(*put);
    it->second.waiting.push_back(put);
    return put;
  }
  TERRACE_RETURN_IF_ERROR(take_space(put));
  count(*put);
  return put;
}

/// Returns the object that makes this put a duplicate, or kNoEntry. A copy on a device that does
/// not answer does not count: the new object replaces it, but only once the new one is stored.
uint32_t Puts::readable(const PutSpec& spec) const {
  const uint32_t id = store_.index.find(spec.ns, spec.key);
  return !spec.replace && is_reachable(store_, id) ? id : kNoEntry;
}

Status Puts::take_space(const std::shared_ptr<Put>& put) {
  const PutSpec& spec = put->spec;
  if (store_.index.count() + in_flight_ >= store_.reclaimer->objects_max()) {
    count_refusal(*put);
    store_.reclaimer->kick();
    return error(
        StatusCode::kResourceExhausted,
        "put: objects_max=" + std::to_string(store_.reclaimer->objects_max()) + " reached");
  }
  // The last check, because it may evict objects for this one.
  if (Status quota = check_quotas(*put); !quota.ok()) {
    store_.metrics.puts_refused_quota.add();
    return quota;
  }
  const DomainId domain = store_.domains.of(spec.ns);
  const uint64_t name = block_name(spec.ns, spec.key);
  put->spec.position = store_.policy->position_of_put(name, spec.position);
  put->prompt_unit =
      store_.policy->reserve_unit(spec.position, name, store_.loop->now(), spec.queued_requests);
  hold_prefix(put.get(), true);
  auto space = spaces_.take(domain, put->stored_bytes, spec.patience > Nanos(0));
  // A put that waits holds nothing. A prompt that does not fit must lose its end, so that the
  // first units get all their shards.
  hold_prefix(put.get(), space != nullptr);
  const auto later = [this, put](std::shared_ptr<ArenaSpace> its) {
    space_came(put, std::move(its));
  };
  if (space == nullptr &&
      !spaces_.wait(put.get(), domain, put->stored_bytes, spec.patience, later)) {
    Status refusal = no_room(*put);
    forget(*put);
    return refusal;
  }
  put->reserved = reserve(*put);
  lines_[{spec.ns, spec.key}].first = put;
  if (space != nullptr) space_came(put, std::move(space));
  return ok_status();
}

void Puts::hold_prefix(Put* put, bool holds) {
  if (std::exchange(put->holds_prefix, holds) == holds) return;
  PromptUnits& units = store_.policy->units();
  if (!holds) return units.end_put(put->prompt_unit);
  units.begin_put(put->prompt_unit);
}

std::optional<uint16_t> Puts::device_for(const Put& put) {
  return choose_segment_device(put.prompt_unit, put.stored_bytes, &store_.policy->units(),
                               store_.nvme);
}

void Puts::space_came(const std::shared_ptr<Put>& put, std::shared_ptr<ArenaSpace> space) {
  Op* const op = std::exchange(put->op, nullptr);
  if (space == nullptr) {
    if (op != nullptr) store_.defer(op, store_.closing() ? closing() : no_room(*put));
    return over(put);
  }
  put->space = std::move(space);
  hold_prefix(put.get(), true);
  clear_padding(*put->space, *put->layout);
  if (op != nullptr) store_.defer(op, ok_status());
}

void Puts::count_refusal(const Put& put) {
  store_.metrics.puts_refused_space.add();
  const uint64_t name = block_name(put.spec.ns, put.spec.key);
  store_.policy->units().lose(put.prompt_unit, name, store_.loop->now());
  store_.guard->refused(name, put.stored_bytes);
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
    if (const Status space = take_space(next); !space.ok()) {
      store_.later([this, next, space] { finish(next, space); });
      continue;
    }
    lines_[{next->spec.ns, next->spec.key}].waiting = std::move(waiting);
    return;
  }
}

/// Ends the put, and completes its Op unless the writer was destroyed.
void Puts::finish(const std::shared_ptr<Put>& put, Status result) {
  forget(*put);
  if (Op* const op = std::exchange(put->op, nullptr); op != nullptr) op->done(std::move(result));
}

void Puts::count(Put& put) {
  put.counted = true;
  ++in_flight_;
  // One put alone is no burst: it evicts for itself.
  store_.reclaimer->puts_have(bytes_in_flight_);
  bytes_in_flight_ += put.stored_bytes;
}

void Puts::forget(Put& put) {
  if (put.counted) {
    --in_flight_;
    bytes_in_flight_ -= put.stored_bytes;
  }
  put.counted = false;
  hold_prefix(&put, false);
  store_.policy->units().release(std::exchange(put.prompt_unit, kNoEntry));
  put.reserved.reset();
  put.space.reset();
  put.early.reset();
}

void Puts::cancel_open(ChunkWriter* writer) {
  const std::shared_ptr<Put> put = writer->put_;
  if (put == nullptr) return;
  const auto it = lines_.find({put->spec.ns, put->spec.key});
  if (it == lines_.end()) return;
  const bool waited = it->second.first == put
                          ? spaces_.leave(put.get(), store_.domains.of(put->spec.ns))
                          : std::erase(it->second.waiting, put) > 0;
  if (!waited) return;
  over(put);
  store_.defer(std::exchange(put->op, nullptr), StatusCode::kCancelled);
}

void Puts::abandon(const std::shared_ptr<Put>& put) {
  put->op = nullptr;
  if (put->committing) return;  // the commit ends it
  const auto it = lines_.find({put->spec.ns, put->spec.key});
  if (it != lines_.end() && it->second.first == put) {
    store_.metrics.puts_abandoned.add();
    spaces_.leave(put.get(), store_.domains.of(put->spec.ns));
    over(put);
    return;
  }
  if (it != lines_.end()) std::erase(it->second.waiting, put);
  forget(*put);
}

// The checks before a put begins, and the messages of its refusals.

namespace {

Status invalid(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "put: " + what);
}
}  // namespace

Status Puts::validate(const PutSpec& spec) const {
  if (spec.sections.empty() || spec.sections.size() > kSectionsMax) {
    return invalid(std::to_string(spec.sections.size()) + " sections; 1 to " +
                   std::to_string(kSectionsMax));
  }
  uint64_t bytes = 0;
  for (size_t i = 0; i < spec.sections.size(); ++i) {
    const SectionSpec& section = spec.sections[i];
    if (section.bytes == 0 || section.bytes > kObjectBytesMax) {
      return invalid("section " + std::to_string(i) + " has " + std::to_string(section.bytes) +
                     " bytes; 1 to " + std::to_string(kObjectBytesMax));
    }
    if (section.codec != Codec::identity) return invalid("section with an unknown codec");
    bytes += section.bytes;
  }
  if (bytes > kObjectBytesMax) {
    return invalid(std::to_string(bytes) + " bytes; at most " + std::to_string(kObjectBytesMax));
  }
  if (spec.raw_key.size() > kRawKeyBytesMax) return invalid("raw key over 1 KiB");
  if (spec.user_meta.size() > kUserMetaBytesMax) return invalid("user metadata over 4 KiB");
  if (const Status good = spec.retention.validate(); !good.ok()) return invalid(good.message());
  return ok_status();
}

Status Puts::check_durability(const PutSpec& spec) const {
  if (spec.durability == Durability::nvme && !store_.nvme->works()) {
    return error(StatusCode::kUnavailable, store_.nvme->present()
                                               ? "put: the nvme device hangs"
                                               : "put: durability nvme on a node without nvme");
  }
  if (spec.durability == Durability::nvme) {
    const Status index = store_.rows->failure();
    if (!index.ok()) return error(index.code(), "put: " + index.message());
  }
  if (spec.durability == Durability::shared) {
    if (!store_.shared->present()) {
      return error(StatusCode::kUnavailable,
                   "put: durability shared on a node without a shared tier");
    }
    // If the tier does not answer, the put fails later, and its object stays on this node.
    if (!store_.shared->knows(spec.ns)) {
      return error(StatusCode::kUnavailable, "put: the shared tier has no name for the namespace");
    }
  }
  return ok_status();
}

Status Puts::check_quotas(const Put& put) const {
  const PutSpec& spec = put.spec;
  if (spec.retention.pin) {
    TERRACE_RETURN_IF_ERROR(
        store_.retention->check_quota(spec.ns, put.logical_bytes, spec.pinned_bytes_max));
  }
  const Status room = store_.quota->make_room({spec.ns, spec.key}, put.stored_bytes);
  return room.ok() ? ok_status() : error(room.code(), "put: " + room.message());
}

std::shared_ptr<void> Puts::reserve(const Put& put) {
  const NamespaceId ns = put.spec.ns;
  const uint64_t pinned = put.spec.retention.pin ? put.logical_bytes : 0;
  if (pinned == 0) return store_.quota->reserve(ns, put.stored_bytes);
  store_.retention->reserve(ns, pinned);
  return std::shared_ptr<void>(
      nullptr, [this, ns, pinned, stored = store_.quota->reserve(ns, put.stored_bytes)](void*) {
        store_.retention->release(ns, pinned);
      });
}

Status Puts::no_room(const Put& put) {
  count_refusal(put);
  const Arena& arena = *store_.arena;
  const DomainId domain = store_.domains.of(put.spec.ns);
  const size_t held = store_.balancer->held(domain);
  const size_t share = store_.balancer->share();
  std::string what = "put of " + put.spec.key.hex() + ": no room in dram for " +
                     std::to_string(put.stored_bytes) +
                     " bytes; dram_bytes=" + std::to_string(arena.capacity_bytes());
  if (put.stored_bytes > arena.capacity_bytes()) {
    what += ": raise it";
  } else if (held == 0 && share == 0) {
    what += ", and its " + std::to_string(arena.slab_count()) + " slabs of " +
            std::to_string(arena.slab_bytes()) +
            " bytes belong to other tenants, one each: raise dram_bytes or lower slab_bytes";
  } else {
    what += "; the tenant has " + std::to_string(held) + " of " +
            std::to_string(arena.slab_count()) + " slabs of " + std::to_string(arena.slab_bytes()) +
            " bytes, its fair share is " + std::to_string(share) + "; " +
            store_.reclaimer->why_full(domain, put.stored_bytes);
  }
  return error(StatusCode::kResourceExhausted, what);
}

// The memory for a put's bytes, and the check of each unit that arrived.

namespace {

Status invalid_step(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "put: " + what);
}
}  // namespace

/// A sector with bytes of several units is written when the last of them has landed.
void Puts::write_landed(const Put& put, const ObjectLayout& layout, uint64_t offset,
                        uint64_t bytes) {
  const auto whole = [&](uint64_t sector) {
    const auto [first, count] = layout.units_in(sector, sector + kSectorBytes);
    const auto begin = put.landed.begin() + first;
    return std::find(begin, begin + count, false) == begin + count;
  };
  SectorRange sectors = sectors_of(offset, bytes);
  if (!whole(sectors.offset)) {
    sectors.offset += kSectorBytes;
    sectors.bytes -= kSectorBytes;
  }
  if (sectors.bytes > 0 && !whole(sectors.offset + sectors.bytes - kSectorBytes)) {
    sectors.bytes -= kSectorBytes;
  }
  if (sectors.bytes > 0) {
    store_.nvme_writer->write_early(put.early, sectors.offset, sectors.bytes);
  }
}

std::vector<iovec> Puts::memory(const ChunkWriter& writer, uint32_t section, uint64_t offset,
                                uint64_t bytes) const {
  const Put& put = *writer.put_;
  std::vector<iovec> memory;
  TERRACE_CHECK(put.space != nullptr && section < put.header.sections.size());
  put.space->memory(writer.layout().section_offset(section) + offset, bytes, &memory);
  return memory;
}

Status Puts::landed(ChunkWriter* writer, uint32_t section, uint32_t first_unit,
                    std::span<const uint32_t> crcs, std::span<const uint32_t> computed) {
  Put& put = *writer->put_;
  if (put.space == nullptr || section >= put.header.sections.size()) {
    return invalid_step("landed in section " + std::to_string(section) + ", which is not open");
  }
  if (crcs.empty()) return ok_status();
  const ObjectLayout& layout = writer->layout();
  const auto range = layout.run_of_units(section, first_unit, static_cast<uint32_t>(crcs.size()));
  if (range.bytes == 0) {
    return invalid_step("landed units " + std::to_string(first_unit) + " + " +
                        std::to_string(crcs.size()) + " of section " + std::to_string(section) +
                        ", which do not exist");
  }
  UnitCrcs here{put.spec.key, put.header.sections, section, first_unit};
  if (computed.empty()) {
    put.space->memory(range.offset, range.bytes, &here.memory);
    here.compute();
    computed = here.crcs;
  }
  TERRACE_CHECK(computed.size() == crcs.size());
  store_.metrics.bytes_verified.add(range.bytes);
  for (uint32_t i = 0; i < crcs.size(); ++i) {
    const uint32_t index = layout.first_unit(section) + first_unit + i;
    if (computed[i] != crcs[i]) {
      store_.metrics.puts_failed_crc.add();
      return error(StatusCode::kDataLoss,
                   "put: " + layout.unit_name(index) + " has another checksum");
    }
    put.header.unit_crcs[index] = crcs[i];
    if (put.landed[index]) return invalid_step(layout.unit_name(index) + " landed twice");
    --put.missing;
    put.landed[index] = true;
  }
  // An object that arrives at once takes one request to the device, together with its header.
  const bool first_part = put.missing > 0 && put.missing + crcs.size() == put.landed.size();
  if (first_part && put.spec.durability == Durability::nvme) {
    put.early = store_.nvme_writer->begin_early(put.space, device_for(put));
  }
  if (put.early != nullptr) write_landed(put, layout, range.offset, range.bytes);
  return ok_status();
}

// Commits a put. Its durability says which copy must be complete before the client gets the answer.

namespace {

Status invalid_commit(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "put: " + what);
}
}  // namespace

Status Puts::commit(ChunkWriter* writer, Op* op) {
  const std::shared_ptr<Put> put = writer->put_;
  if (put->space == nullptr || put->committing)
    return invalid_commit("commit of a put that is not open");
  if (put->missing > 0) return invalid_commit(std::to_string(put->missing) + " units did not land");
  TERRACE_RETURN_IF_ERROR(check_not_purged(put->spec));
  put->op = op;
  put->committing = true;
  put->header.generation = store_.catalog->next_generation();
  RetentionRecord kept = retention_of(*put, unix_seconds());
  for (const uint32_t old : replaced_by(put->spec)) kept.pinned |= store_.index[old].retained;
  set_hints(&put->header, kept, pack_worth(put->spec.worth));
  if (put->spec.durability == Durability::memory) {
    publish(put, nullptr);
    store_.later([this, put] { finish(put, ok_status()); });
    return ok_status();
  }
  if (put->spec.durability == Durability::shared) {
    commit_shared(put);
    return ok_status();
  }
  NvmeWriteSpec spec;
  spec.header = put->header;
  spec.header_bytes = put->header_bytes;
  spec.logical_bytes = put->logical_bytes;
  spec.source = put->space;
  spec.early = std::move(put->early);
  spec.position = put->spec.position;
  spec.device = device_for(*put);
  spec.durable = true;
  spec.header_unused = true;
  spec.priority = IoPriority::foreground;
  spec.done = [this, put](StatusOr<NvmeCopy> result) {
    if (result.ok()) {
      publish(put, &*result);
      finish(put, ok_status());
      return;
    }
    store_.metrics.puts_failed_device.add();
    finish(put, result.status());
    over(put);
  };
  store_.nvme_writer->start(std::move(spec));
  return ok_status();
}

/// The object becomes visible on this node once the shared tier has it, or has refused it.
void Puts::commit_shared(const std::shared_ptr<Put>& put) {
  SharedSource source;
  source.ns = put->spec.ns;
  source.object.header = put->header;
  source.object.position = put->spec.position;
  put->space->memory(put->header_bytes, put->stored_bytes - put->header_bytes, &source.object.data);
  source.holds = {put->space};
  source.then = [this, put](const Status& result) {
    if (result.ok()) {
      publish(put, nullptr);
      finish(put, ok_status());
      return;
    }
    // kAborted: the key was erased. kDataLoss: the bytes in DRAM are damaged.
    if (result.code() != StatusCode::kAborted) store_.metrics.puts_failed_device.add();
    if (result.code() != StatusCode::kAborted && result.code() != StatusCode::kDataLoss) {
      return keep_here(put, result);
    }
    finish(put, result);
    over(put);
  };
  store_.shared->publish({std::move(source)}, SharedPriority::foreground);
}

void Puts::keep_here(const std::shared_ptr<Put>& put, const Status& why) {
  // An object that is there is durable on a device that does not answer: the new one may not
  // replace it.
  if (store_.index.find(put->spec.ns, put->spec.key) == kNoEntry) {
    const uint32_t id = make_visible(put);
    if (!undo_if_purged(put->spec, id) && store_.config.write_through) {
      store_.write_back->write_through(id);
    }
    finish(put, error(why.code(),
                      "put: only this node has the object, not the shared tier: " + why.message()));
  } else {
    finish(put, why);
  }
  over(put);
}

uint32_t Puts::make_visible(const std::shared_ptr<Put>& put) {
  put->header.extents.clear();  // only the header on NVMe has them
  put->reserved.reset();
  const uint32_t id = store_.catalog->publish_in_dram(put->header, put->header_bytes, put->space,
                                                      put->spec.position);
  store_.catalog->set_copy(id, put->spec.copy);
  link_to_prompt(put->spec, id);
  store_.metrics.writes[kDram].add();
  store_.metrics.write_bytes[kDram].add(put->logical_bytes);
  store_.update_gauges();
  return id;
}

/// The puts of one prompt run at the same time, and end in any order.
void Puts::link_to_prompt(const PutSpec& spec, uint32_t id) {
  constexpr size_t kEarlyChildrenMax = 64;
  if (const auto own = lines_.find({spec.ns, spec.key}); own != lines_.end()) {
    for (const ObjectName& name : std::exchange(own->second.children, {})) {
      const uint32_t child = store_.index.find(name.ns, name.key);
      if (child != kNoEntry) store_.catalog->link(child, id);
    }
  }
  if (!spec.parent || *spec.parent == spec.key) return;
  const auto runs = runs_of_.find(spec.ns);
  for (const NamespaceId ns : {spec.ns, runs == runs_of_.end() ? spec.ns : runs->second}) {
    const uint32_t parent = store_.index.find(ns, *spec.parent);
    if (parent != kNoEntry) return store_.catalog->link(id, parent);
    if (const auto line = lines_.find({ns, *spec.parent}); line != lines_.end()) {
      std::vector<ObjectName>& children = line->second.children;
      if (children.size() < kEarlyChildrenMax) children.push_back({spec.ns, spec.key});
      return;
    }
    if (runs == runs_of_.end()) break;
  }
}

/// A purge may come while a commit waits for a disk. The put then counts as the earlier of the two.
bool Puts::undo_if_purged(const PutSpec& spec, uint32_t id) {
  if (check_not_purged(spec).ok()) return false;
  store_.catalog->log_removal(id, Tier::dram, RemovalReason::cleared, true);
  store_.catalog->unlink(id, false, nullptr);
  return true;
}

void Puts::publish(const std::shared_ptr<Put>& put, const NvmeCopy* copy) {
  const uint32_t id = make_visible(put);
  if (copy != nullptr) {
    store_.admission->admit(id);
    store_.catalog->attach_nvme(id, *copy);
  }
  store_.metrics.puts_committed.add();
  if (undo_if_purged(put->spec, id)) return over(put);
  if (put->spec.retention.type == kCheckpointType) {
    store_.checkpoints->add(id);
  } else if (copy == nullptr && store_.config.write_through) {
    // Other puts may be of ingested documents, which no request has had a chance to use.
    if (put->states_position) {
      store_.write_back->write_or_defer(id);
    } else {
      store_.write_back->write_through(id);
    }
  }
  over(put);
}

void Puts::answer_duplicate(const std::shared_ptr<Put>& put, uint32_t id) {
  // A copy is no use by an engine.
  if (!put->spec.copy) {
    store_.catalog->touch(id);
    store_.catalog->set_copy(id, false);
    if (put->spec.retention.type != kCheckpointType) store_.checkpoints->keep(id);
  }
  link_to_prompt(put->spec, id);
  const std::shared_ptr<ArenaSpace>& space = store_.dram_copy(id);
  if (space != nullptr && !space->verified() && !store_.index[id].has(IndexEntry::on_nvme)) {
    // The only copy is from an earlier run and was not verified since. The client still has the
    // bytes, so it must not be told that the node has them before that is certain.
    store_.first_use->verify(id, true, [this, put](const Status& good) {
      const uint32_t now = store_.index.find(put->spec.ns, put->spec.key);
      if (good.ok() && now != kNoEntry) return answer_duplicate(put, now);
      finish(put, error(StatusCode::kAborted, "put: the copy that was there is gone: again"));
    });
    return;
  }
  const Durability asked = put->spec.durability;
  const IndexEntry& entry = store_.index[id];
  const bool durable =
      entry.has(IndexEntry::durable) && store_.nvme->serves({&entry.first_extent, 1});
  if (asked == Durability::memory || (asked == Durability::nvme && durable)) {
    store_.metrics.puts_deduplicated.add();
    store_.later([this, put] { finish(put, StatusCode::kAlreadyExists); });
    return;
  }
  const auto done = [this, put](const Status& result) {
    if (result.ok()) {
      store_.metrics.puts_deduplicated.add();
    } else if (result.code() != StatusCode::kAborted) {  // an erase causes kAborted
      store_.metrics.puts_failed_device.add();
    }
    const bool evicted = result.code() == StatusCode::kNotFound;  // while it was being written
    if (result.ok()) return finish(put, StatusCode::kAlreadyExists);
    finish(put, evicted ? error(StatusCode::kAborted, "put: the copy was evicted: again") : result);
  };
  if (asked == Durability::nvme) return store_.write_back->make_durable(id, done);
  store_.shared_publisher->share(id, done);
}
}  // namespace terrace
