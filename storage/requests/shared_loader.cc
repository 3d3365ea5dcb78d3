#include "storage/requests/shared_loader.h"

#include <algorithm>
#include <string>

#include "base/clock.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_reachable.h"
#include "storage/catalog/purge_guard.h"
#include "storage/dram/arena.h"
#include "storage/format/object_hints.h"
#include "storage/index/block_name.h"
#include "storage/placement/namespace_quota.h"
#include "storage/placement/reclaimer.h"
#include "storage/placement/write_back.h"
#include "storage/policy/prompt_units.h"
#include "storage/requests/puts.h"

namespace terrace {
namespace {
constexpr Nanos kLoadSpacePoll = milliseconds(2);
constexpr Nanos kLoadSpaceWaitMax = seconds(2);
constexpr uint64_t kBatchesPerWindow = 4;  // so that the first ranges arrive before the last
constexpr uint64_t kRangesPerWindowMin = 2;
constexpr double kLoadRateWeight = 1.0 / 8;

PromptPosition position_of_copy(const SharedCopy& copy) {
  return copy.segment == nullptr ? PromptPosition() : copy.segment->members[copy.member].position;
}

Status no_room_for_load(uint64_t bytes, const std::string& why) {
  return error(StatusCode::kResourceExhausted, "no room in dram for " + std::to_string(bytes) +
                                                   " bytes from the shared tier: " + why);
}

Status shared_tier_is_fenced() {
  return error(StatusCode::kUnavailable, "the shared tier does not answer");
}
}  // namespace

// The queue.

StatusOr<uint64_t> SharedLoader::load(NamespaceId ns, const ChunkKey& key, Then then) {
  std::optional<SharedCopy> copy = store_.shared->copy_of(ns, key);
  if (!copy) return StatusCode::kNotFound;
  const auto running = loads_.find({ns, key});
  std::shared_ptr<Load> load = running == loads_.end() ? nullptr : running->second;
  if (load == nullptr) {
    if (store_.shared->calls().fenced()) {
      store_.metrics.shared.misses[static_cast<size_t>(SharedFailure::fenced)].add();
      return shared_tier_is_fenced();
    }
    load = make_load(ns, std::move(*copy));
    loads_.emplace(load->name, load);
    load->copy.segment == nullptr ? without_header_.push_back(load) : enqueue(load);
    pump_soon();
  }
  load->was_asked_for = true;
  load->waiters.emplace(next_waiter_, std::move(then));
  loads_by_waiter_.emplace(next_waiter_, load);
  return next_waiter_++;
}

void SharedLoader::cancel(uint64_t waiter, StatusCode why) {
  const auto entry = loads_by_waiter_.extract(waiter);
  if (entry.empty()) return;
  const std::shared_ptr<Load>& load = entry.mapped();
  store_.later([then = std::move(load->waiters.extract(waiter).mapped()), why] { then(why); });
  if (!load->waiters.empty() || !load->place) return;
  store_.metrics.shared.misses[static_cast<size_t>(SharedFailure::late)].add();
  end(load, why);
  tell_queue_time();
}

std::shared_ptr<SharedLoader::Load> SharedLoader::make_load(NamespaceId ns, SharedCopy copy) {
  auto load = std::make_shared<Load>();
  load->name = {ns, copy.name.key};
  load->since = store_.loop->now();
  if (copy.segment != nullptr) {
    const SegmentMember& member = copy.segment->members[copy.member];
    load->shared_bytes = member.stored_bytes();
    load->sizes = {member.header_bytes, member.stored_bytes()};
  }
  load->copy = std::move(copy);
  return load;
}

void SharedLoader::enqueue(const std::shared_ptr<Load>& load) {
  uint64_t arrival = next_arrival_++;
  if (const auto& segment = load->copy.segment; segment != nullptr) {
    arrival = arrivals_.try_emplace({load->name.ns, segment->name.id}, arrival).first->second;
  }
  load->place = {arrival, load->copy.member};
  queue_.emplace(*load->place, load);
  queued_bytes_ += load->shared_bytes;
}

void SharedLoader::dequeue(Load* load) {
  if (!load->place) return;
  const Place place = *std::exchange(load->place, std::nullopt);
  queued_bytes_ -= load->shared_bytes;
  const auto segment = load->copy.segment;
  const NamespaceId ns = load->name.ns;
  queue_.erase(place);
  const auto other = queue_.lower_bound({place.first, 0});
  const bool was_last = other == queue_.end() || other->first.first != place.first;
  if (was_last && segment != nullptr) arrivals_.erase({ns, segment->name.id});
}

/// On a later turn, so that all objects of a request are in the queue.
void SharedLoader::pump_soon() {
  store_.loop->arm(&timer_, store_.loop->now());
}

/// Durable puts and manifests need threads too.
uint32_t SharedLoader::calls_max() const {
  return std::max(1u, store_.config.shared_threads * 3 / 4);
}

void SharedLoader::pump() {
  while (!without_header_.empty() && running_calls_ < calls_max()) {
    const std::shared_ptr<Load> load = std::move(without_header_.front());
    without_header_.pop_front();
    load->waiters.empty() ? end(load, StatusCode::kCancelled) : read_header(load);
  }
  while (!queue_.empty() && store_.shared->calls().fenced()) {
    const std::shared_ptr<Load> load = queue_.begin()->second;
    store_.metrics.shared.misses[static_cast<size_t>(SharedFailure::fenced)].add();
    end(load, shared_tier_is_fenced());
  }
  const uint64_t window = window_.bytes(store_.arena->capacity_bytes());
  const size_t requests_max = store_.shared->medium()->requests_at_once();
  bool has_space = true;
  while (has_space && !queue_.empty() && running_calls_ < calls_max() &&
         window_.running_bytes() < window) {
    const auto batch = std::make_shared<Batch>();
    do {
      has_space = add_range(batch.get());
    } while (has_space && !queue_.empty() && batch->requests + 1 < requests_max &&
             batch->bytes < window / kBatchesPerWindow);
    if (!batch->loads.empty()) start(batch);
  }
  if (queue_.empty()) no_space_since_.reset();
  if (!has_space) wait_for_space();
  tell_queue_time();
}

/// Readers and writes to NVMe free space without telling the loader.
void SharedLoader::wait_for_space() {
  const Nanos now = store_.loop->now();
  if (!no_space_since_ || running_calls_ > 0) no_space_since_ = now;
  store_.loop->arm(&timer_, now + kLoadSpacePoll);
}

void SharedLoader::tell_queue_time() {
  const auto bytes = static_cast<double>(queued_bytes_ + window_.running_bytes());
  const std::chrono::duration<double> time(bytes / bytes_per_s_);
  store_.shared->set_load_queue(std::chrono::duration_cast<Nanos>(time));
}

void SharedLoader::read_header(const std::shared_ptr<Load>& load) {
  const auto header = std::make_shared<SharedHeader>();
  SharedCall call;
  call.bytes = kHeaderBytesMax;
  call.work = [medium = store_.shared->medium(), place = load->copy.place(), header]() -> Status {
    TERRACE_ASSIGN_OR_RETURN(*header, read_shared_header(medium.get(), place));
    return ok_status();
  };
  call.then = [this, load, header](const Status& result) {
    --running_calls_;
    pump_soon();
    if (result.code() == StatusCode::kDataLoss) {
      store_.shared->remove({&load->copy, 1}, RemovalReason::quarantined, nullptr);
    }
    if (result.code() == StatusCode::kNotFound) store_.shared->note_absence(load->copy, false);
    if (!result.ok()) return fail(load, result);
    load->shared_bytes = header->bytes + ObjectLayout::data_bytes_of(header->header);
    load->sizes = stored_sizes(header->header);
    enqueue(load);
  };
  const Status started = store_.shared->calls().start(std::move(call));
  if (!started.ok()) return fail(load, started);
  ++running_calls_;
}

// From the queue to a call.

/// Adds the range of the queue's first load. False: DRAM has no space for all its loads now.
bool SharedLoader::add_range(Batch* batch) {
  const auto [place, first] = *queue_.begin();
  MemberRange members{0, 1};
  if (first->copy.segment != nullptr) {
    const uint64_t window = window_.bytes(store_.arena->capacity_bytes());
    const uint64_t bytes = std::min(store_.config.shared_read_bytes, window / kRangesPerWindowMin);
    members = range_of_member(*first->copy.segment, place.second, bytes);
  }
  Loads range;
  const bool has_space = take_waiting(place, {place.first, members.end}, &range);
  if (range.empty()) return has_space;
  if (has_space && position_of_copy(first->copy).known()) read_ahead(*first, members, &range);
  std::ranges::sort(range, {}, [](const auto& load) { return load->copy.member; });
  RangeRead read;
  for (const std::shared_ptr<Load>& load : range) {
    CopyRead& copy = read.copies.emplace_back(CopyRead{load->copy.place(), load->copy.member, {}});
    copy.place.bytes = load->shared_bytes;
    const uint64_t data_bytes = load->sizes.stored_bytes - load->sizes.header_bytes;
    load->space->memory(load->sizes.header_bytes, data_bytes, &copy.data);
    // As for a put, so that the units of a prompt that this node has evicted are reachable again.
    load->unit = store_.policy->units().reserve(position_of_copy(load->copy),
                                                block_name(load->name.ns, load->name.key),
                                                store_.loop->now());
  }
  const auto& segment = first->copy.segment;
  if (segment != nullptr && segment->members.size() > 1) read.segment = segment->name.id;
  const bool needs_markers =
      read.segment && (batch->reads->empty() || batch->reads->back().segment != read.segment);
  batch->requests += needs_markers ? 2 : 1;
  const SharedPlace& last = read.copies.back().place;
  batch->bytes += last.offset + last.bytes - read.copies.front().place.offset;
  batch->reads->push_back(std::move(read));
  batch->loads.push_back(std::move(range));
  return has_space;
}

/// Takes space for the queue's loads up to `end`. False: the next one must wait for its space.
bool SharedLoader::take_waiting(Place first, Place end, Loads* range) {
  for (auto it = queue_.lower_bound(first); it != queue_.end() && it->first < end;
       it = queue_.lower_bound(first)) {
    const std::shared_ptr<Load> load = it->second;
    Status why;
    const Space space = take_space(load.get(), &why);
    const bool has_waited = no_space_since_ && running_calls_ == 0 && range->empty() &&
                            store_.loop->now() - *no_space_since_ >= kLoadSpaceWaitMax;
    if (space == Space::later && !has_waited) return false;
    if (space != Space::taken) {
      fail(load, why);
      continue;
    }
    no_space_since_.reset();
    dequeue(load.get());
    range->push_back(load);
  }
  return true;
}

void SharedLoader::read_ahead(const Load& first, MemberRange members, Loads* range) {
  const NamespaceId ns = first.name.ns;
  for (uint32_t member = members.first; member < members.end; ++member) {
    SharedCopy copy = SharedCopy::in_segment({first.copy.segment, member});
    const ObjectName name{ns, copy.name.key};
    const bool is_here = store_.index.find(ns, name.key) != kNoEntry || loads_.contains(name);
    if (is_here || store_.puts->writing(name) || !position_of_copy(copy).known()) continue;
    // Another file may have a later version.
    const std::optional<SharedCopy> newest = store_.shared->copy_of(ns, name.key);
    if (!newest || newest->segment != copy.segment) continue;
    const std::shared_ptr<Load> load = make_load(ns, std::move(copy));
    if (Status why; take_space(load.get(), &why) != Space::taken) return;
    loads_.emplace(name, load);
    range->push_back(load);
  }
}

SharedLoader::Space SharedLoader::take_space(Load* load, Status* why) {
  const uint64_t bytes = load->sizes.stored_bytes;
  if (bytes > store_.arena->capacity_bytes()) {
    *why = no_room_for_load(bytes, "raise dram_bytes");
    return Space::never;
  }
  if (store_.index.count() >= store_.reclaimer->objects_max()) {
    *why = no_room_for_load(bytes, "raise objects_max");
    store_.reclaimer->kick();
    return Space::later;
  }
  if (const Status quota = store_.quota->make_room(load->name, bytes); !quota.ok()) {
    *why = error(quota.code(), "load from the shared tier: " + quota.message());
    return running_calls_ > 0 ? Space::later : Space::never;
  }
  const DomainId domain = store_.domains.of(load->name.ns);
  load->space = store_.reclaimer->dram_space(domain, bytes, true);
  if (load->space == nullptr) {
    *why = no_room_for_load(bytes, store_.reclaimer->why_full(domain, bytes));
    return Space::later;
  }
  load->reserved = store_.quota->reserve(load->name.ns, bytes);
  load->space->mark_filling();  // a hanging call may still write there after this node has ended
  return Space::taken;
}

void SharedLoader::start(const std::shared_ptr<Batch>& batch) {
  batch->began = store_.loop->now();
  window_.begin(batch->bytes);
  ++running_calls_;
  SharedCall call;
  call.bytes = window_.running_bytes();  // they share the link
  for (const Loads& range : batch->loads) {
    for (const std::shared_ptr<Load>& load : range) call.holds.push_back(load->space);
  }
  call.work = [medium = store_.shared->medium(), reads = batch->reads]() -> Status {
    read_ranges(medium.get(), *reads);
    for (const RangeRead& read : *reads) {
      const Status& result = read.copies.front().result;
      if (result.code() == StatusCode::kDeadlineExceeded) return result;
    }
    return ok_status();
  };
  call.then = [this, batch](const Status& result) { batch_read(*batch, result); };
  const Status started = store_.shared->calls().start(std::move(call));
  if (!started.ok()) store_.later([this, batch, started] { batch_read(*batch, started); });
}

// From a call to DRAM.

void SharedLoader::batch_read(const Batch& batch, const Status& result) {
  const Nanos took = store_.loop->now() - batch.began;
  if (result.ok() && window_.running_bytes() >= kRangeBytes && took > Nanos(0)) {
    const double rate =
        static_cast<double>(window_.running_bytes()) / std::chrono::duration<double>(took).count();
    bytes_per_s_ += (rate - bytes_per_s_) * kLoadRateWeight;
  }
  window_.end(batch.bytes, took);
  --running_calls_;
  pump_soon();
  for (size_t i = 0; i < batch.loads.size(); ++i) {
    if (result.ok()) {
      range_read(batch.loads[i], &(*batch.reads)[i]);
    } else {
      for (const std::shared_ptr<Load>& load : batch.loads[i]) fail(load, result);
    }
  }
  store_.shared->update_gauges();
}

void SharedLoader::range_read(const Loads& loads, RangeRead* read) {
  StoreMetrics& metrics = store_.metrics;
  metrics.shared.ranges_read.add();
  std::map<RemovalReason, std::vector<SharedCopy>> useless;
  for (size_t i = 0; i < loads.size(); ++i) {
    CopyRead& copy = read->copies[i];
    if (copy.result.code() == StatusCode::kNotFound) {
      store_.shared->note_absence(loads[i]->copy, copy.is_erased);
    }
    std::optional<RemovalReason> reason;
    if (copy.result.code() == StatusCode::kDataLoss) reason = RemovalReason::quarantined;
    if (copy.result.ok()) reason = reason_to_discard(*loads[i], copy.header);
    if (!reason) continue;
    useless[*reason].push_back(loads[i]->copy);
    const char* const why = reason == RemovalReason::expired ? "its ttl is over" : "it was purged";
    if (copy.result.ok()) copy.result = error(StatusCode::kNotFound, why);
  }
  for (const auto& [reason, copies] : useless) store_.shared->remove(copies, reason, nullptr);
  for (size_t i = 0; i < loads.size(); ++i) {
    const std::shared_ptr<Load>& load = loads[i];
    if (!read->copies[i].result.ok()) {
      fail(load, read->copies[i].result);
      continue;
    }
    const uint64_t bytes = load->copy.name.generation.logical_bytes();
    const auto took = std::chrono::duration_cast<microseconds>(store_.loop->now() - load->since);
    metrics.bytes_verified.add(bytes);
    metrics.shared.hits.add();
    metrics.reads[kShared].add();
    metrics.read_bytes[kShared].add(bytes);
    metrics.read_latency[kShared].record_us(static_cast<uint64_t>(took.count()));
    store_.shared->note_use(load->copy);
    end(load, publish(load.get(), &read->copies[i].header));
  }
}

std::optional<RemovalReason> SharedLoader::reason_to_discard(const Load& load,
                                                             const ObjectHeader& header) {
  const ObjectHints hints = hints_of(header);
  RetentionRecord kept = hints.kept.value_or(RetentionRecord());
  const int64_t published_s = load.copy.name.generation.published_s();
  kept.limit_age(store_.purges->max_age(load.name.ns), published_s);
  if (kept.expires_s != 0 && int64_t{kept.expires_s} <= unix_seconds()) {
    return RemovalReason::expired;
  }
  const uint64_t stamp = hints.purge_stamp.value_or(purge_stamp_at(published_s));
  if (store_.purges->forbids(load.name.ns, kept, stamp)) return RemovalReason::cleared;
  return std::nullopt;
}

/// Makes the loaded object visible, unless a put has stored the key or an erase has removed it
/// meanwhile.
Status SharedLoader::publish(Load* load, ObjectHeader* header) {
  const auto& [ns, key] = load->name;
  if (is_reachable(store_, store_.index.find(ns, key))) return ok_status();
  if (!store_.shared->is_readable(ns, load->copy)) {
    return error(StatusCode::kNotFound, "it was erased meanwhile");
  }
  if (store_.puts->writing(load->name)) {  // only one object of a name may be visible
    return error(StatusCode::kNotFound, "a put of it is under way");
  }
  const ObjectHints hints = hints_of(*header);
  RetentionRecord kept = hints.kept.value_or(RetentionRecord());
  kept.limit_age(store_.purges->max_age(ns), load->copy.name.generation.published_s());
  kept.pinned = false;                   // a pin holds only on the node of the put
  set_hints(header, kept, hints.worth);  // replaces the fields that only shared objects have
  if (stored_sizes(*header).header_bytes > load->sizes.header_bytes) {
    return error(StatusCode::kDataLoss, "its index gives its header too little room");
  }
  header->ns = ns;
  header->generation = store_.catalog->next_generation();
  load->reserved.reset();
  const uint32_t id = store_.catalog->publish_in_dram(*header, load->sizes.header_bytes,
                                                      load->space, position_of_copy(load->copy));
  if (store_.index[id].retained) {  // like the unreachable copy that it replaces
    store_.write_back->make_durable(id, [](const Status&) {});
  } else if (store_.config.write_through) {
    store_.write_back->write_through(id);  // the next load can then use NVMe
  }
  store_.metrics.promotions.add();
  return ok_status();
}

void SharedLoader::fail(const std::shared_ptr<Load>& load, const Status& why) {
  if (load->was_asked_for) {
    store_.metrics.shared.misses[static_cast<size_t>(failure_of(why))].add();
  }
  end(load, why);
}

void SharedLoader::end(const std::shared_ptr<Load>& load, const Status& result) {
  dequeue(load.get());
  loads_.erase(load->name);
  load->reserved.reset();
  load->space.reset();
  store_.policy->units().release(std::exchange(load->unit, kNoEntry));
  // One at a time, because a caller may cancel the wait of another.
  while (!load->waiters.empty()) {
    const auto waiter = load->waiters.extract(load->waiters.begin());
    loads_by_waiter_.erase(waiter.key());
    waiter.mapped()(result);
  }
}
}  // namespace terrace
