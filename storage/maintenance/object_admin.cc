// Operations of administrators on objects: pin, move between tiers, clear.
#include <algorithm>
#include <string>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/maintenance/store_admin.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/promoter.h"
#include "storage/placement/retention_table.h"
#include "storage/placement/write_back.h"
#include "storage/publishing/shared_publisher.h"
#include "storage/requests/object_removal.h"
#include "storage/requests/shared_loader.h"
#include "storage/shared/shared_tier.h"

namespace terrace {
namespace {

Status in_use(const IndexEntry& entry) {
  return error(StatusCode::kFailedPrecondition, "object " + entry.key.hex() + " is in use by " +
                                                    std::to_string(entry.pins) +
                                                    " operations, leases or views: try again");
}
}  // namespace

void StoreAdmin::refuse(Then then, Status why) {
  store_.later([then = std::move(then), why = std::move(why)] { then(why); });
}

void StoreAdmin::set_pin(NamespaceId ns, const ChunkKey& key, bool pin, uint64_t quota, Then then) {
  if (store_.closing()) return refuse(std::move(then), closing());
  const uint32_t id = store_.index.find(ns, key);
  if (id == kNoEntry) {
    return refuse(std::move(then), error(StatusCode::kNotFound,
                                         "not on this node (what only the shared tier has: fetch "
                                         "or move it here first)"));
  }
  store_.retention->set_pin(id, pin, quota, std::move(then));
}

uint64_t StoreAdmin::pinned_bytes(NamespaceId ns) const {
  return store_.retention->pinned_bytes(ns);
}

// Moves.

void StoreAdmin::move(NamespaceId ns, const ChunkKey& key, Tier to, Then then) {
  if (store_.closing()) return refuse(std::move(then), closing());
  if (to == Tier::nvme && !store_.nvme->works()) {
    return refuse(std::move(then),
                  error(StatusCode::kUnavailable, "no nvme tier here that answers"));
  }
  if (to == Tier::shared && !store_.shared->works(ns)) {
    return refuse(std::move(then),
                  error(StatusCode::kUnavailable, "no shared tier here that answers"));
  }
  const uint32_t id = store_.index.find(ns, key);
  if (id != kNoEntry) return move_local(id, to, std::move(then));
  if (!store_.shared->has(ns, key)) return refuse(std::move(then), StatusCode::kNotFound);
  if (to == Tier::shared) return refuse(std::move(then), ok_status());
  const auto loaded = [this, ns, key, to, then](const Status& result) {
    if (!result.ok()) return then(result);
    const uint32_t now = store_.index.find(ns, key);
    if (now == kNoEntry) return then(StatusCode::kNotFound);
    move_local(now, to, then);
  };
  const auto started = store_.shared_loader->load(ns, key, loaded);
  if (!started.ok()) refuse(std::move(then), started.status());
}

void StoreAdmin::move_local(uint32_t id, Tier to, Then then) {
  if (to == Tier::dram) return store_.promoter->promote(id, std::move(then));
  // First copy the object to `to`. Then remove it from the faster tiers, unless it is in use.
  const uint64_t generation = store_.index[id].generation;
  const auto copied = [this, id, generation, to, then](const Status& result) {
    if (!result.ok()) return then(result);
    store_.later([this, id, generation, to, then] {
      if (store_.index.same(id, generation) == nullptr) return then(StatusCode::kNotFound);
      leave_faster_tiers(id, to, then);
    });
  };
  if (to == Tier::nvme) return store_.write_back->make_durable(id, copied);
  store_.shared_publisher->share(id, copied);
}

void StoreAdmin::leave_faster_tiers(uint32_t id, Tier to, const Then& then) {
  const IndexEntry& entry = store_.index[id];
  if (entry.pins > 0) return then(in_use(entry));
  store_.hbm->drop(id);
  const bool in_dram = entry.resident != kNoEntry;
  if (to == Tier::nvme) {
    if (in_dram) {
      store_.catalog->log_removal(id, Tier::dram, RemovalReason::moved, false);
      store_.catalog->drop_dram(id);
      store_.update_gauges();
    }
    return then(ok_status());
  }
  if (entry.retained) {
    return then(error(StatusCode::kFailedPrecondition,
                      "object " + entry.key.hex() + " is pinned to this node: unpin it first"));
  }
  store_.catalog->log_removal(id, in_dram ? Tier::dram : Tier::nvme, RemovalReason::moved, true);
  store_.catalog->unlink(id, false, then);
}

// Clears.

void StoreAdmin::clear(NamespaceId ns, const ChunkKey& key, std::optional<Tier> tier, Then then) {
  if (store_.closing()) return refuse(std::move(then), closing());
  const uint32_t id = store_.index.find(ns, key);
  if (id != kNoEntry && store_.index[id].retained && tier != Tier::shared) {
    return refuse(std::move(then), error(StatusCode::kFailedPrecondition,
                                         "object " + key.hex() + " is pinned: unpin it first"));
  }
  if (!tier) return remove_object(store_, ns, key, RemovalReason::cleared, std::move(then));
  if (*tier == Tier::shared && store_.shared->knows(ns)) {
    if (const auto there = store_.shared->find(ns, key)) {
      store_.shared->log_removal(ns, key, there->logical_bytes(), RemovalReason::cleared);
    }
    return store_.shared->erase(ns, key, SharedPriority::background, std::move(then));
  }
  if (*tier != Tier::shared && id != kNoEntry) return clear_copy(id, *tier, std::move(then));
  refuse(std::move(then), StatusCode::kNotFound);
}

void StoreAdmin::clear_copy(uint32_t id, Tier tier, Then then) {
  const IndexEntry& entry = store_.index[id];
  const bool in_dram = entry.resident != kNoEntry;
  const bool on_nvme = entry.has(IndexEntry::on_nvme);
  const bool there = tier == Tier::dram ? in_dram : on_nvme;
  const bool other = tier == Tier::dram ? on_nvme : in_dram;
  if (!there) return refuse(std::move(then), StatusCode::kNotFound);
  if (other && entry.pins > 0) return refuse(std::move(then), in_use(entry));
  store_.catalog->log_removal(id, tier, RemovalReason::cleared, !other);
  if (!other) return store_.catalog->unlink(id, false, std::move(then));
  if (tier == Tier::nvme) return clear_nvme_copy(id, std::move(then));
  store_.catalog->drop_dram(id);
  store_.update_gauges();
  refuse(std::move(then), ok_status());
}

/// Frees the extents after the row was durably deleted. No read uses them, because the object has
/// no pins.
void StoreAdmin::clear_nvme_copy(uint32_t id, Then then) {
  const std::span<const Extent> held = store_.index.extents(id);
  const std::vector<Extent> extents(held.begin(), held.end());
  const uint64_t bytes = store_.index[id].stored_bytes();
  const auto gone = [this, id, extents, bytes, then = std::move(then)](const Status& result) {
    if (result.ok()) {
      store_.nvme->free(extents, bytes);
    } else {
      store_.nvme->withhold(extents);  // a restart may find the row again
    }
    store_.write_back->resume(id);
    store_.update_gauges();
    then(result);
  };
  store_.catalog->remove_nvme_copy(id, gone);
}

bool StoreAdmin::clear_step(ClearScan* scan) {
  constexpr uint32_t kLookMax = 8192;
  if (!scan->only.empty() && !scan->listed) {
    scan->names = std::exchange(scan->only, {});
    scan->listed = true;
    scan->whole = false;
    scan->next = ~uint32_t{0};
  }
  const uint32_t end = store_.index.ids_end();
  const bool shared_too =
      store_.shared->knows(scan->ns) && (!scan->tier || *scan->tier == Tier::shared);
  uint32_t started = 0;
  for (uint32_t looked = 0; scan->next < end && looked < kLookMax; ++looked, ++scan->next) {
    if (started == ClearScan::kStartMax || scan->running >= ClearScan::kRunningMax) return false;
    const IndexEntry& entry = store_.index[scan->next];
    const bool visible = entry.has(IndexEntry::used) && !entry.has(IndexEntry::unlinked);
    if (!visible || entry.ns != scan->ns) continue;
    ++started;
    clear_one(scan, entry.key, entry.logical_bytes);
  }
  if (scan->next < end) return false;
  // Then the objects that only the shared tier has, as far as this node knows them.
  if (shared_too && !scan->listed) {
    scan->listed = true;
    scan->names = store_.shared->keys_of(scan->ns, ClearScan::kNamesMax);
    scan->cut = scan->names.size() == ClearScan::kNamesMax;
    scan->gone_before = scan->gone;
  }
  return clear_listed(scan, started);
}

bool StoreAdmin::clear_listed(ClearScan* scan, uint32_t started) {
  while (!scan->names.empty()) {
    if (started++ == ClearScan::kStartMax || scan->running >= ClearScan::kRunningMax) return false;
    const ChunkKey key = scan->names.back();
    scan->names.pop_back();
    const uint32_t id = store_.index.find(scan->ns, key);
    const auto there = store_.shared->works(scan->ns) ? store_.shared->find(scan->ns, key)
                                                      : std::optional<SharedGeneration>();
    // The pass over the index has already removed the object, or left it because it is in use.
    if (scan->whole && (id != kNoEntry || !there)) continue;
    const uint64_t bytes = there ? there->logical_bytes() : 0;
    clear_one(scan, key, id != kNoEntry ? store_.index[id].logical_bytes : bytes);
  }
  if (scan->running > 0) return false;
  // The list of names was full, so there may be more. List them again, unless none of the last ones
  // was removed.
  if (scan->cut && scan->gone > scan->gone_before) scan->listed = false;
  return !scan->cut || scan->listed;
}

void StoreAdmin::clear_one(ClearScan* scan, const ChunkKey& key, uint64_t bytes) {
  ++scan->running;
  clear(scan->ns, key, scan->tier, [state = scan->shared_from_this(), bytes](const Status& result) {
    --state->running;
    if (result.ok() || result.code() == StatusCode::kNotFound) ++state->gone;
    if (result.ok()) {
      ++state->cleared;
      state->bytes += bytes;
    } else if (result.code() == StatusCode::kFailedPrecondition) {
      ++state->kept;
    } else if (result.code() != StatusCode::kNotFound) {
      ++state->failed;
    }
  });
}
}  // namespace terrace
