#include "storage/shared/passes/shared_sweep_pass.h"

#include <algorithm>
#include <array>
#include <iterator>
#include <utility>

#include "storage/format/retention_record.h"
#include "storage/shared/medium/shared_owners.h"
#include "storage/shared/segments/eviction_order.h"
#include "storage/shared/segments/manifest_files.h"

namespace terrace {

SharedSweep::SharedSweep(std::shared_ptr<SharedMedium> medium, const SweepOptions& options,
                         std::optional<SharedLease> lease, const Clock* clock)
    : medium_(std::move(medium)),
      options_(options),
      lease_(std::move(lease)),
      clock_(clock),
      phase_(options.full ? Phase::empty_trash : Phase::manifests) {}

/// Renews the lease after a third of its time. kAborted: it has expired by our own clock.
Status SharedSweep::keep_lease() {
  if (!lease_) return ok_status();
  const Nanos now = clock_->now();
  const bool first = lease_until_ == Nanos(0);
  if (!first && now >= lease_until_) {
    return error(StatusCode::kAborted, "the sweeper's lease ran out");
  }
  if (!first && lease_until_ - now > options_.lease * 2 / 3) return ok_status();
  // A full bucket may refuse the renewal. This pass makes the room for the next one.
  Status renewed = renew_lease(medium_.get(), *lease_);
  if (!renewed.ok() && renewed.code() != StatusCode::kResourceExhausted) return renewed;
  lease_until_ = now + options_.lease;
  return ok_status();
}

Status SharedSweep::step() {
  step_until_ = clock_->now() + options_.step;
  Status status = run_phase();
  if (status.ok()) errors_in_a_row_ = 0;
  if (status.code() != StatusCode::kUnavailable) return status;
  // NFS answers ESTALE for a file that another node has removed, so one error is no outage.
  ++errors_in_a_row_;
  if (errors_in_a_row_ >= kErrorsInARowMax) return status;
  ++result_.errors;
  result_.last_error = std::move(status);
  return ok_status();
}

Status SharedSweep::run_phase() {
  TERRACE_RETURN_IF_ERROR(keep_lease());
  switch (phase_) {
    case Phase::empty_trash:
      return empty_trash();
    case Phase::manifests:
      return read_manifests();
    case Phase::survey:
      return survey();
    case Phase::owners:
      return list_owners();
    case Phase::namespaces:
      return list_namespaces();
    case Phase::folders:
      return list_folders();
    case Phase::look:
      return look();
    case Phase::judge:
      judge();
      return ok_status();
    case Phase::remove:
      return remove_some();
    case Phase::clean:
      return clean_one();
    case Phase::markers:
      return remove_markers();
    case Phase::retire:
      return retire_owner();
    case Phase::leases:
      return forget_some_leases();
    case Phase::over:
      return ok_status();
  }
  return ok_status();
}

Status SharedSweep::read_manifests() {
  TERRACE_ASSIGN_OR_RETURN(segments_, read_all_manifests(medium_.get()));
  phase_ = options_.only_evicts ? Phase::judge : Phase::survey;
  return ok_status();
}

Status SharedSweep::survey() {
  Status advanced;
  while (advanced.ok() && !survey_.over()) {
    advanced = survey_.advance();
    if (advanced.ok()) errors_in_a_row_ = 0;
    if (!has_time()) break;
  }
  result_.files_added = survey_.files_added();
  result_.files_quarantined = survey_.files_quarantined();
  if (survey_.over()) phase_ = Phase::owners;
  return advanced;
}

Status SharedSweep::list_owners() {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           medium_->list(kSharedOwners, kListMax));
  std::map<std::string, std::chrono::seconds> ages_by_prefix;
  for (const auto& [tenant, age] : options_.max_ages) {
    ages_by_prefix[owner_record_prefix(tenant)] = age;
  }
  for (const std::string& name : names) {
    const std::optional<NamespaceDigest> ns = namespace_of_record(name);
    if (!ns) continue;
    const auto age = ages_by_prefix.find(name.substr(0, name.find('.') + 1));
    if (age != ages_by_prefix.end()) max_ages_[*ns] = age->second;
    if (!survey_.namespaces().contains(*ns)) unused_owners_[*ns] = name;
  }
  phase_ = Phase::namespaces;
  return ok_status();
}

Status SharedSweep::list_namespaces() {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           medium_->list(kSharedObjects, kListMax));
  for (const std::string& name : names) {
    if (const auto digest = parse_shared_namespace(name)) namespaces_.push_back(*digest);
  }
  for (const NamespaceDigest& ns : namespaces_) unused_owners_.erase(ns);
  phase_ = Phase::folders;
  return ok_status();
}

Status SharedSweep::list_folders() {
  if (namespaces_.empty()) {
    phase_ = Phase::judge;
    return ok_status();
  }
  const std::string path = std::string(kSharedObjects) + "/" + namespaces_.back().hex();
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names, medium_->list(path, kListMax));
  for (const std::string& name : names) {
    if (const auto folder = parse_shared_folder(name)) folders_.push_back(*folder);
  }
  if (names.empty()) medium_->remove_folder(path);
  phase_ = Phase::look;
  return ok_status();
}

Status SharedSweep::look() {
  for (size_t looks = 0; looks < kLooksPerStep && has_time(); ++looks) {
    if (leaves_.empty()) {
      if (folders_.empty()) {
        namespaces_.pop_back();
        phase_ = Phase::folders;
        return ok_status();
      }
      const std::string path = shared_folder_path(namespaces_.back(), folders_.back());
      folders_.pop_back();
      TERRACE_ASSIGN_OR_RETURN(const std::vector<SharedMedium::Listed> listed,
                               medium_->list_facts(path, kListMax));
      for (const SharedMedium::Listed& each : listed) {
        if (const auto leaf = parse_shared_leaf(each.name)) leaves_.push_back({*leaf, each.facts});
      }
      if (listed.empty()) medium_->remove_folder(path);
      continue;
    }
    const Leaf found = leaves_.back();
    leaves_.pop_back();
    const SharedName name{namespaces_.back(), found.leaf.key, found.leaf.generation};
    const StatusOr<SharedMedium::Facts> facts =
        found.facts ? *found.facts : medium_->facts(shared_path(name));
    if (facts.status().code() == StatusCode::kNotFound) continue;
    if (!facts.ok()) return facts.status();
    errors_in_a_row_ = 0;
    result_.bytes += facts->bytes;
    result_.objects += 1;
    result_.files += 1;
    const Candidate candidate{facts->age, facts->bytes, 1, shared_path(name)};
    const int64_t max_age_s = max_age_of(name.ns).count();
    const bool is_too_old =
        max_age_s > 0 && name.generation.published_s() + max_age_s <= unix_seconds();
    if (is_too_old && victims_.size() < kCandidatesMax) {
      victims_.push_back(candidate);
    } else if (facts->age >= options_.grace) {
      oldest_.push(candidate);
      if (oldest_.size() > kCandidatesMax) oldest_.pop();
    }
  }
  return ok_status();
}

std::chrono::seconds SharedSweep::max_age_of(const NamespaceDigest& ns) const {
  const auto it = max_ages_.find(ns);
  return it == max_ages_.end() ? std::chrono::seconds(0) : it->second;
}

/// Whether all its objects are erased or expired.
bool SharedSweep::is_over(const SegmentRecord& record, int64_t now_s) const {
  const SegmentIndex& index = *record.index;
  if (record.erased.size() >= index.members.size()) return true;
  RetentionRecord latest;
  latest.expires_s = index.expires_s();
  latest.saved_s = index.saved_s;
  latest.limit_age(max_age_of(index.name.tags.ns), index.name.published_s);
  return latest.expires_s != 0 && latest.expires_s <= now_s;
}

std::vector<SharedSweep::Candidate> SharedSweep::judge_segments() {
  const int64_t now_s = unix_seconds();
  std::vector<Candidate> candidates;
  for (const RankedSegment& file : eviction_order(segments_)) {
    const SegmentIndex& index = *file.record->index;
    const size_t erased = std::min(file.record->erased.size(), index.members.size());
    // The times have whole seconds, so the file may be almost one second younger.
    const Nanos age = seconds(std::max<int64_t>(0, now_s - file.used_s - 1));
    Candidate candidate{age, index.file_bytes(), index.members.size() - erased,
                        segment_path(index.name), index.name.id};
    result_.bytes += candidate.bytes;
    result_.objects += candidate.objects;
    result_.files += 1;
    if (is_over(*file.record, now_s)) {
      victims_.push_back(std::move(candidate));
    } else if (!index.is_durable || age >= options_.grace) {
      candidates.push_back(std::move(candidate));
    }
  }
  segments_.clear();
  return candidates;
}

/// Selects the oldest files for removal, until the rest is below the target.
void SharedSweep::judge() {
  phase_ = Phase::remove;
  const std::vector<Candidate> segments = judge_segments();
  std::vector<Candidate> object_files;
  for (; !oldest_.empty(); oldest_.pop()) object_files.push_back(oldest_.top());
  std::ranges::reverse(object_files);
  std::vector<Candidate> by_age;
  std::ranges::merge(object_files, segments, std::back_inserter(by_age), std::greater(),
                     &Candidate::age, &Candidate::age);
  uint64_t bytes = result_.bytes;
  uint64_t files = result_.files - victims_.size();
  for (const Candidate& victim : victims_) bytes -= victim.bytes;
  uint64_t bytes_max = options_.bytes_max / 1000 * kTargetPermille;
  if (bytes <= options_.bytes_max) bytes_max = bytes;
  uint64_t files_max = files;
  const uint64_t files_when_full = result_.files * kFullTargetPermille / 1000;
  if (options_.full && result_.trash_emptied < result_.files - files_when_full) {
    bytes_max = std::min(bytes_max, result_.bytes * kFullTargetPermille / 1000);
    files_max = files_when_full;
  }
  for (Candidate& candidate : by_age) {
    if (bytes <= bytes_max && files <= files_max) break;
    bytes -= candidate.bytes;
    --files;
    victims_.push_back(std::move(candidate));
  }
  result_.bytes_left = bytes;
  std::ranges::reverse(victims_);
}

Status SharedSweep::remove_some() {
  Status first_error;
  for (size_t removed = 0; removed < kRemovalsPerStep && first_error.ok() && has_time();) {
    if (victims_.empty()) {
      phase_ = options_.only_evicts ? Phase::over : Phase::clean;
      break;
    }
    TERRACE_RETURN_IF_ERROR(keep_lease());
    std::vector<SharedRequest> removals(std::min(medium_->requests_at_once(), victims_.size()));
    for (size_t i = 0; i < removals.size(); ++i) {
      removals[i] = {SharedRequest::Kind::remove, victims_[victims_.size() - 1 - i].path};
    }
    medium_->run(removals);
    removed += removals.size();
    for (const SharedRequest& removal : removals) {
      const Candidate victim = std::move(victims_.back());
      victims_.pop_back();
      if (!removal.result.ok() && removal.result.code() != StatusCode::kNotFound) {
        first_error.update(removal.result);
        continue;
      }
      errors_in_a_row_ = 0;
      if (victim.segment) changes_[*victim.segment].merge({.is_removed = true});
      if (options_.full) medium_->remove_folder(victim.path.substr(0, victim.path.rfind('/')));
      if (!removal.result.ok()) continue;
      result_.swept_objects += victim.objects;
      result_.swept_bytes += victim.bytes;
    }
  }
  return first_error;
}

/// Of one file that is gone.
Status SharedSweep::remove_markers() {
  if (markers_removed_ == survey_.unused_markers().size()) {
    phase_ = Phase::retire;
    return ok_status();
  }
  constexpr size_t kMarkersPerStep = 64;  // a later pass removes more
  const std::string folder = erased_folder(survey_.unused_markers()[markers_removed_++]);
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           medium_->list(folder, kMarkersPerStep));
  std::vector<SharedRequest> removals;
  removals.reserve(names.size());
  for (const std::string& name : names) {
    removals.push_back({SharedRequest::Kind::remove, folder + "/" + name});
  }
  medium_->run(removals);
  for (const SharedRequest& removal : removals) result_.leftovers_removed += removal.result.ok();
  medium_->remove_folder(folder);
  return ok_status();
}

/// The record of a namespace that has no files is the last trace of a retired model.
Status SharedSweep::retire_owner() {
  if (unused_owners_.empty()) {
    phase_ = Phase::leases;
    return ok_status();
  }
  const auto owner = unused_owners_.extract(unused_owners_.begin());
  const Status removed = remove_unused_owner_record(medium_.get(), owner.mapped());
  return removed.code() == StatusCode::kNotFound ? ok_status() : removed;
}

Status SharedSweep::empty_trash() {
  TERRACE_ASSIGN_OR_RETURN(const bool done,
                           clean({kSharedTrash, Nanos(0), &result_.trash_emptied}));
  if (done) phase_ = Phase::manifests;
  return ok_status();
}

/// Deletes old files from the trash, the temporary files and the quarantine: a part of one folder
/// per call.
Status SharedSweep::clean_one() {
  const std::array<Cleaned, 3> all = {{
      {kSharedTrash, options_.grace, &result_.trash_emptied},
      {kSharedTemporaries, options_.grace, &result_.leftovers_removed},
      {kSharedQuarantine, options_.quarantine_kept, &result_.leftovers_removed},
  }};
  if (cleaning_ == all.size()) {
    phase_ = Phase::markers;
    return ok_status();
  }
  TERRACE_ASSIGN_OR_RETURN(const bool done, clean(all[cleaning_]));
  if (done) ++cleaning_;
  return ok_status();
}

StatusOr<bool> SharedSweep::clean(const Cleaned& now) {
  if (!listed_) {
    TERRACE_ASSIGN_OR_RETURN(leftovers_, medium_->list_facts(now.folder, kListMax));
    listed_ = true;
  }
  for (size_t looks = 0; looks < kLooksPerStep && !leftovers_.empty() && has_time(); ++looks) {
    const SharedMedium::Listed found = std::move(leftovers_.back());
    leftovers_.pop_back();
    const std::string path = std::string(now.folder) + "/" + found.name;
    const StatusOr<SharedMedium::Facts> facts = found.facts ? *found.facts : medium_->facts(path);
    if (facts.ok() && facts->age >= now.kept && medium_->remove(path).ok()) ++*now.count;
  }
  if (!leftovers_.empty()) return false;
  listed_ = false;
  return true;
}

Status SharedSweep::forget_some_leases() {
  if (!leases_listed_) {
    TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                             medium_->list(kSharedLeases, kListMax));
    folders_.clear();
    for (const std::string& name : names) {
      if (const auto folder = parse_shared_folder(name)) folders_.push_back(*folder);
    }
    leases_listed_ = true;
  }
  for (size_t looks = 0; looks < kRemovalsPerStep && !folders_.empty() && has_time(); ++looks) {
    // A lease that was not renewed for so long has no holder. If the time is not sufficient, the
    // next pass deletes the rest.
    TERRACE_ASSIGN_OR_RETURN(
        const uint64_t gone,
        forget_leases(medium_.get(), folders_.back(), std::max(options_.grace, 4 * options_.lease),
                      [this] { return has_time(); }));
    result_.leftovers_removed += gone;
    folders_.pop_back();
  }
  if (folders_.empty()) phase_ = Phase::over;
  return ok_status();
}
}  // namespace terrace
