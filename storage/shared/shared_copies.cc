// Finds single copies in the shared tier, marks them as used, and removes them.
#include <algorithm>
#include <utility>

#include "base/clock.h"
#include "storage/shared/shared_tier.h"

namespace terrace {
namespace {
/// A use is recorded at most this often per grace, which is precise enough for that.
constexpr int64_t kTouchesPerGrace = 8;
/// And at least this often for a segment file, because the order of eviction depends on it.
constexpr int64_t kUseResolutionS = 60;
/// By then a sweep has recorded that the file is gone. Otherwise the node tries it again.
constexpr int64_t kSweepsUntilRetry = 2;

Status remove_object_file(SharedMedium* medium, const SharedName& copy, bool is_damaged) {
  if (!is_damaged) return trash_copy(medium, copy);
  return move_to_quarantine(medium, shared_path(copy), shared_aside_path(kSharedQuarantine, copy));
}

bool is_gone(const Status& result) {
  return result.ok() || result.code() == StatusCode::kNotFound;
}
}  // namespace

std::optional<SharedCopy> SharedTier::copy_of(NamespaceId ns, const ChunkKey& key) const {
  const NamespaceDigest* const digest = digest_of(ns);
  if (digest == nullptr || eraser_.is_erasing({ns, key})) return std::nullopt;
  std::optional<SegmentCopy> in_segment = catalog_.find(*digest, key);
  if (const std::optional<SharedGeneration> generation = object_files_.find(ns, key)) {
    const SharedCopy file{{*digest, key, *generation}};
    const bool is_newer =
        !in_segment || in_segment->generation().published_s() < generation->published_s();
    if (is_newer && is_readable(ns, file)) return file;
  }
  if (!in_segment) return std::nullopt;
  return SharedCopy::in_segment(std::move(*in_segment));
}

std::optional<SharedGeneration> SharedTier::find(NamespaceId ns, const ChunkKey& key) const {
  const std::optional<SharedCopy> copy = copy_of(ns, key);
  return copy ? std::optional(copy->name.generation) : std::nullopt;
}

bool SharedTier::is_readable(NamespaceId ns, const SharedCopy& copy) const {
  const SharedName& name = copy.name;
  if (eraser_.is_erasing({ns, name.key})) return false;
  if (copy.segment != nullptr) return catalog_.is_readable(copy.segment->name.id, copy.member);
  const auto [first, end] = leaving_.equal_range(name.key);
  const bool leaves =
      std::any_of(first, end, [&](const auto& each) { return each.second == name; });
  return !leaves && object_files_.find(ns, name.key).has_value();
}

std::optional<SharedCopy> SharedTier::fresh_copy(NamespaceId ns, const ChunkKey& key) const {
  std::optional<SharedCopy> copy = copy_of(ns, key);
  if (!copy || copy->segment == nullptr || !copy->segment->is_durable) return std::nullopt;
  const int64_t age_s = unix_seconds() - copy->segment->name.published_s;
  return 2 * age_s < store_.config.shared_grace.count() ? copy : std::nullopt;
}

Status SharedTier::look_for(const SharedCopy& copy, std::function<void(bool there)> then) {
  const auto is_erased = std::make_shared<bool>(false);
  SharedCall call;
  call.work = [medium = medium_, copy, is_erased]() -> Status {
    const SegmentName& file = copy.segment->name;
    TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> markers,
                             medium->list(erased_folder(file.id), SharedRequest::kNamesMax));
    *is_erased = std::ranges::binary_search(erased_members(markers), copy.member);
    return *is_erased ? StatusCode::kNotFound : medium->facts(segment_path(file)).status();
  };
  call.then = [this, copy, is_erased, then = std::move(then)](const Status& result) {
    if (result.code() == StatusCode::kNotFound) note_absence(copy, *is_erased);
    if (!result.ok()) return then(false);
    // The copy's own put may have failed, because its manifest was not written.
    manifests_.flush([this, copy, then](const Status& named) {
      then(named.ok() && catalog_.is_readable(copy.segment->name.id, copy.member));
    });
  };
  return calls_.start(std::move(call));
}

void SharedTier::start_call(SharedCall call) {
  const Then then = call.then;
  if (const Status started = calls_.start(std::move(call)); !started.ok()) {
    store_.later([then, started] { then(started); });
  }
}

void SharedTier::log_removal(NamespaceId ns, const ChunkKey& key, uint64_t bytes,
                             RemovalReason reason) {
  Removal gone;
  gone.key = key;
  gone.ns = ns;
  gone.tier = Tier::shared;
  gone.reason = reason;
  gone.last = store_.index.find(ns, key) == kNoEntry;
  gone.at = store_.loop->now();
  gone.bytes = bytes;
  store_.removals.add(gone);
  store_.metrics.removals[kShared][static_cast<size_t>(reason)].add();
}

void SharedTier::log_removal(const SharedCopy& copy, RemovalReason reason) {
  const SharedName& name = copy.name;
  for (const NamespaceId ns : object_files_.namespaces_of(name.ns)) {
    if (is_readable(ns, copy)) log_removal(ns, name.key, name.generation.logical_bytes(), reason);
  }
}

void SharedTier::set_leaving(const SharedCopy& copy, bool is_leaving) {
  if (copy.segment != nullptr) {
    const SegmentId id = copy.segment->name.id;
    return is_leaving ? catalog_.hide(id, copy.member) : catalog_.show(id, copy.member);
  }
  if (is_leaving) {
    leaving_.emplace(copy.name.key, copy.name);
    return;
  }
  const auto [first, end] = leaving_.equal_range(copy.name.key);
  leaving_.erase(std::find_if(first, end, [&](const auto& it) { return it.second == copy.name; }));
}

/// Also from the result of a running listing.
void SharedTier::forget_object_file(const SharedName& copy) {
  for (const NamespaceId ns : object_files_.namespaces_of(copy.ns)) {
    object_files_.remove(ns, copy.key, copy.generation);
  }
  update_gauges();
}

void SharedTier::remove(std::span<const SharedCopy> copies, RemovalReason reason, Then then) {
  const SharedCopy first = copies.front();
  const bool is_damaged = reason == RemovalReason::quarantined;
  std::vector<uint32_t> members;
  for (const SharedCopy& copy : copies) {
    if (is_damaged) {
      quarantines_.warning("quarantine key={} generation={} tier=shared", copy.name.key,
                           copy.name.generation.number);
    }
    log_removal(copy, reason);
    set_leaving(copy, true);
    members.push_back(copy.member);
  }
  const auto change = std::make_shared<SegmentRecord>();
  SharedCall call;
  if (!is_damaged) call.priority = SharedPriority::background;
  if (medium_->copies()) {
    call.bytes = first.segment == nullptr ? first.name.generation.logical_bytes()
                                          : first.segment->file_bytes();
  }
  call.work = [medium = medium_, first, members, is_damaged, change]() -> Status {
    if (first.segment == nullptr) return remove_object_file(medium.get(), first.name, is_damaged);
    const EmptyFile empty = is_damaged ? EmptyFile::quarantined : EmptyFile::removed;
    TERRACE_ASSIGN_OR_RETURN(*change, erase_members(medium.get(), *first.segment, members, empty));
    return ok_status();
  };
  call.then = [this, all = std::vector(copies.begin(), copies.end()), is_damaged, change,
               then = std::move(then)](const Status& result) {
    const SharedCopy& copy = all.front();
    if (result.ok() && copy.segment != nullptr) record({{copy.segment->name.id, *change}});
    if (is_gone(result) && copy.segment == nullptr) forget_object_file(copy.name);
    for (const SharedCopy& each : all) set_leaving(each, false);
    SharedMetrics& metrics = store_.metrics.shared;
    if (is_damaged && result.ok()) metrics.quarantined.add(all.size());
    if (is_damaged && !is_gone(result)) metrics.quarantine_failures.add();
    if (then) then(result);
  };
  start_call(std::move(call));
}

void SharedTier::quarantine(const SegmentName& file, Then then) {
  quarantines_.warning("quarantine file={} tier=shared", segment_path(file));
  SharedCall call;
  if (medium_->copies()) call.bytes = kObjectBytesMax;
  call.work = [medium = medium_, file] { return quarantine_segment(medium.get(), file); };
  call.then = [this, file, then = std::move(then)](const Status& result) {
    SharedMetrics& metrics = store_.metrics.shared;
    if (result.ok()) {
      record({{file.id, {.is_removed = true}}});
      metrics.quarantined.add(file.objects);
    }
    if (!is_gone(result)) metrics.quarantine_failures.add();
    then(result);
  };
  start_call(std::move(call));
}

void SharedTier::note_absence(const SharedCopy& copy, bool is_erased) {
  log_removal(copy, is_erased ? RemovalReason::erased : RemovalReason::swept);
  if (copy.segment == nullptr) return forget_object_file(copy.name);
  const SegmentId id = copy.segment->name.id;
  if (is_erased) return record({{id, {.erased = {copy.member}}}});
  const auto pause = std::chrono::ceil<seconds>(
      kSweepsUntilRetry * (store_.config.shared_sweep_period + store_.config.shared_list_period));
  catalog_.hide_until(id, unix_seconds() + pause.count() + 1);
}

void SharedTier::note_use(const SharedCopy& copy) {
  if (copy.segment == nullptr) return touch_object_file(copy.name);
  const int64_t resolution_s = std::clamp<int64_t>(
      store_.config.shared_grace.count() / kTouchesPerGrace, 1, kUseResolutionS);
  const SegmentId id = copy.segment->name.id;
  const int64_t now_s = unix_seconds();
  const uint32_t used_s = catalog_.last_use_s(id);
  if (used_s == 0 || now_s - used_s < resolution_s) return;
  record({{id, {.used_s = static_cast<uint32_t>(now_s)}}});
}

/// No caller waits for this. If it fails, the file may be evicted a little earlier.
void SharedTier::touch_object_file(const SharedName& copy) {
  const Nanos after = Nanos(store_.config.shared_grace) / kTouchesPerGrace;
  SharedMetrics& metrics = store_.metrics.shared;
  SharedCall call;
  call.priority = SharedPriority::background;
  if (medium_->copies()) call.bytes = copy.generation.logical_bytes();
  call.work = [medium = medium_, path = shared_path(copy), after]() -> Status {
    TERRACE_ASSIGN_OR_RETURN(const SharedMedium::Facts facts, medium->facts(path));
    return facts.age < after ? ok_status() : medium->touch(path);
  };
  call.then = [&metrics](const Status& result) {
    if (!is_gone(result)) metrics.touch_failures.add();
  };
  start_call(std::move(call));
}
}  // namespace terrace
