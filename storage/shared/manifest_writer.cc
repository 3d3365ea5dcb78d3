#include "storage/shared/manifest_writer.h"

#include <algorithm>

#include "storage/shared/segments/manifest_files.h"

namespace terrace {
namespace {
constexpr uint64_t kManifestBytesPerObject = 128;  // at most
/// Extends the deadline of a compaction, which makes a dozen requests one after the other.
constexpr uint64_t kCompactionBytesMin = 128 * kMiB;

uint64_t estimated_bytes(const Manifest& manifest) {
  uint64_t objects = 0;
  for (const auto& [id, record] : manifest) {
    objects += 1 + (record.index == nullptr ? 0 : record.index->members.size());
  }
  return objects * kManifestBytesPerObject;
}

/// Under a lease, because compactions at once would each write a copy of the same records.
/// kAborted: another node compacts, or has done so.
Status compact_if_needed(SharedMedium* medium, Nanos ttl, const Clock& clock, LeaseSight* seen) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<ManifestName> before, list_manifests(medium));
  if (plan_compaction(before).empty()) return StatusCode::kAborted;
  TERRACE_ASSIGN_OR_RETURN(const SharedLease lease,
                           claim_lease(medium, kCompactorLease, ttl, clock, seen));
  const StatusOr<std::vector<ManifestName>> names = list_manifests(medium);
  Status result = names.status();
  if (names.ok()) {
    const std::vector<ManifestName> inputs = plan_compaction(*names);
    result = inputs.empty() ? Status(StatusCode::kAborted)
                            : compact_manifests(medium, inputs, inputs.size() == names->size());
  }
  release_lease(medium, lease);
  return result;
}
}  // namespace

void ManifestWriter::stop() {
  is_stopped_ = true;
  if (!ids_.empty()) flush(nullptr);
}

void ManifestWriter::add(const Manifest& changes) {
  if (changes.empty()) return;
  merge_into(&pending_, changes);
  for (const auto& [id, record] : changes) ids_.push_back(id);
  write_at(parts_.loop->now() + (is_stopped_ ? Nanos(0) : parts_.delay));
}

void ManifestWriter::flush(Then then) {
  if (then) waiting_.push_back(std::move(then));
  write_at(parts_.loop->now());
}

void ManifestWriter::write_at(Nanos time) {
  due_ = std::min(due_, time);
  if (!is_writing_) parts_.loop->arm(&timer_, due_);
}

void ManifestWriter::write() {
  struct Write {
    Manifest manifest;
    std::vector<SegmentId> ids;
    ManifestName name{};
    SharedShortage shortage = SharedShortage::none;
  };
  due_ = Nanos::max();
  const std::vector<Then> waiting = std::exchange(waiting_, {});
  if (ids_.empty()) {
    for (const Then& then : waiting) then(ok_status());
    return;
  }
  is_writing_ = true;
  const auto write =
      std::make_shared<Write>(Write{std::exchange(pending_, {}), std::exchange(ids_, {})});
  const auto ended = [this, write, waiting](const Status& result) {
    if (result.ok()) {
      parts_.reader->add_written(write->name, write->ids);
    } else if (!is_stopped_) {  // otherwise a sweep finds the changes
      merge_into(&pending_, write->manifest);
      ids_.insert(ids_.end(), write->ids.begin(), write->ids.end());
    }
    const bool is_full = result.code() == StatusCode::kResourceExhausted;
    if (is_full && write->shortage != SharedShortage::none) parts_.on_refusal(write->shortage);
    written(result, waiting);
  };
  SharedCall call;
  call.bytes = estimated_bytes(write->manifest);
  call.work = [medium = parts_.medium, write, bytes = call.bytes] {
    const StatusOr<ManifestName> name = write_manifest(medium.get(), write->manifest);
    if (name.ok()) write->name = *name;
    const bool is_full = name.status().code() == StatusCode::kResourceExhausted;
    if (is_full) write->shortage = medium->shortage(bytes);
    return name.status();
  };
  call.then = ended;
  if (const Status started = parts_.calls->start(std::move(call)); !started.ok()) ended(started);
}

void ManifestWriter::written(const Status& result, const std::vector<Then>& waiting) {
  is_writing_ = false;
  if (result.ok()) {
    write_log_.over();
    compact();
  } else {
    parts_.metrics->manifest_failures.add();
    write_log_.warning("event=shared_manifest_not_written error=\"{}\"", result);
    if (!ids_.empty()) due_ = std::min(due_, parts_.loop->now() + parts_.delay);
  }
  if (due_ != Nanos::max()) write_at(due_);
  for (const Then& then : waiting) then(result);
}

void ManifestWriter::compact() {
  if (is_compacting_ || parts_.reader->manifest_count() <= kManifestsMax) return;
  const auto seen = std::make_shared<LeaseSight>(compactor_seen_);
  SharedCall call;
  call.priority = SharedPriority::background;
  call.bytes = kCompactionBytesMin + 2 * parts_.reader->manifest_bytes();
  const Nanos ttl = parts_.timeout + seconds(call.bytes / SharedCalls::kBytesPerSecondMin);
  call.work = [medium = parts_.medium, ttl, clock = &parts_.loop->clock(), seen] {
    return compact_if_needed(medium.get(), ttl, *clock, seen.get());
  };
  call.then = [this, seen](const Status& result) {
    is_compacting_ = false;
    if (result.ok()) {
      parts_.metrics->compactions.add();
      compaction_log_.over();
    } else if (result.code() == StatusCode::kAborted) {
      compactor_seen_ = *seen;
    } else {
      parts_.metrics->manifest_failures.add();
      compaction_log_.warning("event=shared_manifests_not_compacted error=\"{}\"", result);
    }
    // The catalog loses the records of a damaged manifest, and the count becomes current.
    parts_.reader->refresh(nullptr);
  };
  is_compacting_ = parts_.calls->start(std::move(call)).ok();
}
}  // namespace terrace
