#include "storage/placement/retention_table.h"

#include <algorithm>
#include <string>

#include "base/check.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/catalog/purge_guard.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/write_back.h"

namespace terrace {

RetentionTable::RetentionTable(StoreParts& store) : store_(store), timer_([this] { tick(); }) {}

void RetentionTable::start() {
  stopped_ = false;
  arm();
}

void RetentionTable::stop() {
  stopped_ = true;
  store_.loop->disarm(&timer_);
}

void RetentionTable::arm() {
  if (stopped_ || deadlines_.empty()) return;
  store_.loop->arm(&timer_, std::max(deadlines_.begin()->first, store_.loop->now()));
}

void RetentionTable::add(uint32_t id, const RetentionRecord& kept) {
  IndexEntry& entry = store_.index[id];
  kept_[id] = kept;
  entry.has_retention = true;
  if (kept.pinned) {
    entry.retained = true;
    reserve(entry.ns, entry.logical_bytes);
  }
  if (kept.expires_s != 0) set_deadline(id, kept.expires_s);
}

bool RetentionTable::limit_age(uint32_t id) {
  IndexEntry& entry = store_.index[id];
  const std::chrono::seconds max_age = store_.purges->max_age(entry.ns);
  if (max_age.count() == 0) return false;
  entry.has_retention = true;
  RetentionRecord& kept = kept_[id];
  const uint32_t before_s = kept.expires_s;
  const int64_t now_s = unix_seconds();
  // Release 0.3 stored only the expiry. One within the limit shows that the object is not too old.
  const bool is_dated = kept.saved_s != 0 || (before_s != 0 && before_s <= now_s + max_age.count());
  kept.limit_age(max_age, is_dated ? now_s : 0);
  if (kept.expires_s != before_s) set_deadline(id, kept.expires_s);
  return kept.expires_s <= now_s;
}

void RetentionTable::set_deadline(uint32_t id, uint32_t expires_s) {
  clear_deadline(id);
  // The wall clock gives the remaining time once. From here on the loop's clock counts.
  const int64_t left_s = std::max<int64_t>(0, int64_t{expires_s} - unix_seconds());
  const Nanos deadline = store_.loop->now() + seconds(left_s);
  deadlines_.emplace(deadline, id);
  deadline_of_[id] = deadline;
  if (deadlines_.begin()->second == id) arm();
}

void RetentionTable::object_unlinked(uint32_t id) {
  IndexEntry& entry = store_.index[id];
  if (!entry.has_retention) return;
  if (entry.retained) release(entry.ns, entry.logical_bytes);
  entry.retained = false;
  entry.has_retention = false;
  kept_.erase(id);
  clear_deadline(id);
}

void RetentionTable::clear_deadline(uint32_t id) {
  if (const auto it = deadline_of_.find(id); it != deadline_of_.end()) {
    deadlines_.erase({it->second, id});
    deadline_of_.erase(it);
  }
}

const RetentionRecord* RetentionTable::find(uint32_t id) const {
  const auto it = kept_.find(id);
  return it == kept_.end() ? nullptr : &it->second;
}

Status RetentionTable::check_quota(NamespaceId ns, uint64_t bytes, uint64_t quota) const {
  const StoreConfig::PinLimits limits = store_.config.pin_limits(quota);
  const auto check = [bytes](const std::string& whose, uint64_t pinned, uint64_t limit,
                             const char* option) {
    if (pinned + bytes <= limit) return ok_status();
    return error(StatusCode::kResourceExhausted,
                 "pin: quota of " + whose + ": " + std::to_string(pinned + bytes) +
                     " pinned bytes with this object, the limit is " + std::to_string(limit) +
                     " (" + option + "): unpin some, or purge a retired model");
  };
  TERRACE_RETURN_IF_ERROR(check("namespace " + std::to_string(static_cast<uint32_t>(ns)),
                                pinned_bytes(ns), quota, "namespace_pinned_bytes_max"));
  TERRACE_RETURN_IF_ERROR(check("the tenant",
                                store_.usage.of(store_.domains.of(ns)).usage.pins_bytes,
                                limits.of_tenant, "tenant_pinned_bytes_max"));
  return check("the node", store_.metrics.pinned_bytes.get(), limits.of_node, "pinned_bytes_max");
}

void RetentionTable::reserve(NamespaceId ns, uint64_t bytes) {
  store_.usage.add(ns, &NamespaceUsage::pins_bytes, bytes);
  store_.metrics.pinned_bytes.add(bytes);
}

void RetentionTable::release(NamespaceId ns, uint64_t bytes) {
  TERRACE_CHECK(pinned_bytes(ns) >= bytes);
  store_.usage.remove(ns, &NamespaceUsage::pins_bytes, bytes);
  store_.metrics.pinned_bytes.sub(bytes);
}

void RetentionTable::set_pin(uint32_t id, bool pin, uint64_t quota,
                             std::function<void(Status)> then) {
  std::deque<Change>& changes = changes_[id];
  changes.push_back({store_.index[id].generation, pin, quota, std::move(then)});
  if (changes.size() == 1) begin_change(id);
}

void RetentionTable::set_kept(uint32_t id, bool pin) {
  IndexEntry& entry = store_.index[id];
  entry.retained = pin;
  entry.has_retention = true;
  kept_[id].pinned = pin;
  store_.catalog->relist(id);
  store_.catalog->update_hold(id);
  if (pin) {
    reserve(entry.ns, entry.logical_bytes);
  } else {
    release(entry.ns, entry.logical_bytes);
  }
}

void RetentionTable::begin_change(uint32_t id) {
  const uint64_t generation = changes_.at(id).front().generation;
  const bool pin = changes_.at(id).front().pin;
  const uint64_t quota = changes_.at(id).front().quota;
  const auto end = [this, id](const Status& result) { end_change(id, result); };
  const auto end_later = [this, end](const Status& result) {
    store_.later([end, result] { end(result); });
  };
  const IndexEntry* const entry = store_.index.same(id, generation);
  if (entry == nullptr || entry->has(IndexEntry::unlinked)) return end_later(StatusCode::kNotFound);
  if (entry->retained == pin) return end_later(ok_status());
  // Checked here and not in set_pin(), because earlier changes are made first.
  const Status fits = pin ? check_quota(entry->ns, entry->logical_bytes, quota) : ok_status();
  if (!fits.ok()) return end_later(fits);
  set_kept(id, pin);
  if (entry->has(IndexEntry::on_nvme)) return write_row(id, end);
  // A running write may have read the pin before it was removed.
  const bool may_get_row = pin ? store_.nvme->works() : entry->has(IndexEntry::persisting);
  if (!may_get_row) return end_later(ok_status());
  // A pinned object should survive a restart, too.
  store_.write_back->make_durable(id, [this, id, generation, pin, end](const Status& result) {
    const bool no_row = !pin && !result.ok() && result.code() != StatusCode::kNotFound;
    store_.later([this, id, generation, end, result = no_row ? ok_status() : result] {
      if (!result.ok()) return end(result);
      const IndexEntry* const now = store_.index.same(id, generation);
      if (now == nullptr || now->has(IndexEntry::unlinked)) return end(StatusCode::kNotFound);
      write_row(id, end);
    });
  });
}

void RetentionTable::end_change(uint32_t id, Status result) {
  std::deque<Change>& changes = changes_.at(id);
  const Change done = std::move(changes.front());
  changes.pop_front();
  const IndexEntry* const entry = store_.index.same(id, done.generation);
  const bool here = entry != nullptr && !entry->has(IndexEntry::unlinked);
  if (!result.ok() && here && entry->retained == done.pin) set_kept(id, !done.pin);
  if (changes.empty()) {
    changes_.erase(id);
  } else {
    begin_change(id);
  }
  done.then(std::move(result));
}

/// The row has the current retention. The header has the retention given at the put.
void RetentionTable::write_row(uint32_t id, std::function<void(Status)> then) {
  const IndexEntry& entry = store_.index[id];
  if (!entry.has(IndexEntry::on_nvme)) {  // the copy failed meanwhile
    store_.later([then = std::move(then)] { then(ok_status()); });
    return;
  }
  store_.catalog->pin(id);
  store_.rows->put(store_.catalog->current_row(id, find(id)), true,
                   [this, id, then = std::move(then)](const Status& result) {
                     store_.catalog->unpin(id);
                     then(result);
                   });
}

void RetentionTable::tick() {
  const Nanos now = store_.loop->now();
  for (size_t ended = 0; ended < kBatch && !deadlines_.empty(); ++ended) {
    if (deadlines_.begin()->first > now) break;
    expire(deadlines_.begin()->second);
  }
  arm();
}

/// Removes the copies on this node. A copy of the key in the shared tier may be another node's, put
/// without a TTL. Each shared copy has its own header and expires by it
/// (storage/requests/shared_loader.cc).
void RetentionTable::expire(uint32_t id) {
  const IndexEntry& entry = store_.index[id];
  const Tier from = entry.resident != kNoEntry ? Tier::dram : Tier::nvme;
  store_.catalog->log_removal(id, from, RemovalReason::expired, true);
  store_.catalog->unlink(id, false, nullptr);
}
}  // namespace terrace
