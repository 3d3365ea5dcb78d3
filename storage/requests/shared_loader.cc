// The header is read first, because it says how much space the object needs. Then the bytes are
// read directly into the arena. After that the object is like any other one in DRAM.
#include "storage/requests/shared_loader.h"

#include <string>
#include <utility>

#include "base/clock.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/catalog/object_reachable.h"
#include "storage/catalog/purge_guard.h"
#include "storage/dram/arena.h"
#include "storage/format/object_hints.h"
#include "storage/placement/namespace_quota.h"
#include "storage/placement/reclaimer.h"
#include "storage/placement/write_back.h"
#include "storage/requests/puts.h"
#include "storage/shared/shared_tier.h"

namespace terrace {

void SharedLoader::miss(const Status& why) {
  store_.metrics.shared.misses[static_cast<size_t>(failure_of(why))].add();
}

StatusOr<uint64_t> SharedLoader::load(NamespaceId ns, const ChunkKey& key, Then then) {
  SharedTier& shared = *store_.shared;
  const std::optional<SharedGeneration> there = shared.find(ns, key);
  if (!there) return StatusCode::kNotFound;
  const ObjectName name{ns, key};
  auto it = loads_.find(name);
  if (it == loads_.end()) {
    SharedMetrics& metrics = store_.metrics.shared;
    if (shared.calls().fenced()) {
      metrics.misses[static_cast<size_t>(SharedFailure::fenced)].add();
      return error(StatusCode::kUnavailable, "the shared tier does not answer");
    }
    const auto load = std::make_shared<Load>();
    load->name = name;
    load->copy = {*shared.digest_of(ns), key, *there};
    load->since = store_.loop->now();
    const Status started =
        loads_.size() < kLoadsMax
            ? read_header(load)
            : error(StatusCode::kResourceExhausted,
                    std::to_string(kLoadsMax) + " loads from the shared tier run");
    if (!started.ok()) {
      metrics.misses[static_cast<size_t>(SharedFailure::busy)].add();
      return started;
    }
    it = loads_.emplace(name, load).first;
  }
  it->second->waiters.push_back({next_waiter_, std::move(then)});
  return next_waiter_++;
}

void SharedLoader::cancel(uint64_t waiter, StatusCode why) {
  for (auto& [name, load] : loads_) {
    for (auto it = load->waiters.begin(); it != load->waiters.end(); ++it) {
      if (it->number != waiter) continue;
      store_.later([then = std::move(it->then), why] { then(why); });
      load->waiters.erase(it);
      return;
    }
  }
}

Status SharedLoader::read_header(const std::shared_ptr<Load>& load) {
  load->header = std::make_shared<SharedHeader>();
  SharedCall call;
  call.bytes = kHeaderBytesMax;
  call.work = [medium = store_.shared->medium(), copy = load->copy,
               into = load->header]() -> Status {
    TERRACE_ASSIGN_OR_RETURN(*into, read_shared_header(medium.get(), copy));
    return ok_status();
  };
  call.then = [this, load](const Status& result) {
    if (!result.ok()) return failed(load, result);
    header_read(load);
  };
  return store_.shared->calls().start(std::move(call));
}

void SharedLoader::header_read(const std::shared_ptr<Load>& load) {
  ObjectHeader& local = load->header->header;
  local.ns = load->name.ns;
  const ObjectHints hints = hints_of(local);
  RetentionRecord kept = hints.kept.value_or(RetentionRecord());
  const int64_t published_s = load->copy.generation.published_s();
  kept.limit_age(store_.purges->max_age(local.ns), published_s);
  if (kept.expires_s != 0 && int64_t{kept.expires_s} <= unix_seconds()) {
    return discard(load, RemovalReason::expired);
  }
  load->purge_stamp = hints.purge_stamp.value_or(purge_stamp_at(published_s));
  if (store_.purges->forbids(local.ns, kept, load->purge_stamp)) {
    return discard(load, RemovalReason::cleared);
  }
  kept.pinned = false;                   // a pin holds only on the node of the put
  set_hints(&local, kept, hints.worth);  // replaces the fields that only shared objects have
  if (const Status room = take_space(load.get()); !room.ok()) return failed(load, room);
  SharedCall call;
  call.bytes = load->space->bytes();
  std::vector<iovec> data;
  load->space->memory(load->header_bytes, load->space->bytes() - load->header_bytes, &data);
  call.work = [medium = store_.shared->medium(), copy = load->copy, header = load->header, data] {
    return load_shared(medium.get(), copy, *header, data);
  };
  call.holds = {load->space};
  call.then = [this, load](const Status& result) {
    if (!result.ok()) return failed(load, result);
    bytes_read(load);
  };
  const Status started = store_.shared->calls().start(std::move(call));
  if (!started.ok()) failed(load, started);
}

Status SharedLoader::take_space(Load* load) {
  const StoredSizes sizes = stored_sizes(load->header->header);
  load->header_bytes = sizes.header_bytes;
  const DomainId domain = store_.domains.of(load->name.ns);
  const std::string what =
      "no room in dram for " + std::to_string(sizes.stored_bytes) + " bytes from the shared tier";
  if (store_.index.count() >= store_.reclaimer->objects_max() ||
      sizes.stored_bytes > store_.arena->capacity_bytes()) {
    return error(StatusCode::kResourceExhausted, what + "; see dram_bytes and objects_max");
  }
  if (const Status quota = store_.quota->make_room(load->name, sizes.stored_bytes); !quota.ok()) {
    return error(quota.code(), "load from the shared tier: " + quota.message());
  }
  load->space = store_.reclaimer->dram_space(domain, sizes.stored_bytes, true);
  if (load->space == nullptr) {
    return error(StatusCode::kResourceExhausted,
                 what + ": " + store_.reclaimer->why_full(domain, sizes.stored_bytes));
  }
  load->reserved = store_.quota->reserve(load->name.ns, sizes.stored_bytes);
  load->space->mark_filling();  // a hanging call may still write there after this node has ended
  return ok_status();
}

void SharedLoader::discard(const std::shared_ptr<Load>& load, RemovalReason reason) {
  const Status why = error(StatusCode::kNotFound,
                           reason == RemovalReason::expired ? "its ttl is over" : "it was purged");
  miss(why);
  store_.shared->forget(load->copy, reason);
  store_.shared->discard(load->copy);
  end(load, why);
}

void SharedLoader::bytes_read(const std::shared_ptr<Load>& load) {
  const uint64_t bytes = load->copy.generation.logical_bytes();
  const Nanos took = store_.loop->now() - load->since;
  store_.shared->count_load(took);
  store_.shared->touch(load->copy, load->header->age);
  StoreMetrics& metrics = store_.metrics;
  metrics.bytes_verified.add(bytes);
  metrics.shared.hits.add();
  metrics.reads[kShared].add();
  metrics.read_bytes[kShared].add(bytes);
  metrics.read_latency[kShared].record_us(
      static_cast<uint64_t>(std::chrono::duration_cast<microseconds>(took).count()));
  end(load, publish(load.get()));
}

/// Makes the loaded object visible, unless a put has stored the key or an erase has removed it
/// meanwhile.
Status SharedLoader::publish(Load* load) {
  const auto& [ns, key] = load->name;
  if (is_reachable(store_, store_.index.find(ns, key))) return ok_status();
  ObjectHeader& header = load->header->header;
  const RetentionRecord kept = hints_of(header).kept.value_or(RetentionRecord());
  if (!store_.shared->has(ns, key) || store_.purges->forbids(ns, kept, load->purge_stamp)) {
    return error(StatusCode::kNotFound, "it was erased meanwhile");
  }
  if (store_.puts->writing(load->name)) {  // only one object of a name may be visible
    return error(StatusCode::kNotFound, "a put of it is under way");
  }
  header.generation = store_.catalog->next_generation();
  load->reserved.reset();
  const uint32_t id = store_.catalog->publish_in_dram(header, load->header_bytes, load->space);
  if (store_.index[id].retained) {  // like the unreachable copy that it replaces
    store_.write_back->make_durable(id, [](const Status&) {});
  } else if (store_.config.write_through) {
    store_.write_back->write_through(id);  // the next load can then use NVMe
  }
  store_.metrics.promotions.add();
  return ok_status();
}

void SharedLoader::failed(const std::shared_ptr<Load>& load, const Status& why) {
  miss(why);
  if (why.code() == StatusCode::kDataLoss) {
    store_.shared->set_aside(load->copy, [](const Status&) {});
  }
  if (why.code() == StatusCode::kNotFound) store_.shared->forget(load->copy, RemovalReason::swept);
  end(load, why);
}

void SharedLoader::end(const std::shared_ptr<Load>& load, const Status& result) {
  loads_.erase(load->name);
  load->reserved.reset();
  load->space.reset();
  for (const Waiter& waiter : std::exchange(load->waiters, {})) waiter.then(result);
  store_.shared->update_gauges();
}
}  // namespace terrace
