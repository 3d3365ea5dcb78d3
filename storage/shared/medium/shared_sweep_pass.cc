#include "storage/shared/medium/shared_sweep_pass.h"

#include <algorithm>
#include <array>
#include <utility>

#include "storage/shared/medium/shared_object.h"

namespace terrace {

SharedSweep::SharedSweep(std::shared_ptr<SharedMedium> medium, const SweepOptions& options,
                         std::optional<SharedLease> lease, const Clock* clock)
    : medium_(std::move(medium)),
      options_(options),
      lease_(std::move(lease)),
      clock_(clock),
      phase_(options.full ? Phase::empty_trash : Phase::namespaces) {}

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
    case Phase::leases:
      return forget_some_leases();
    case Phase::over:
      return ok_status();
  }
  return ok_status();
}

Status SharedSweep::list_namespaces() {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           medium_->list(kSharedObjects, kListMax));
  for (const std::string& name : names) {
    if (const auto digest = parse_shared_namespace(name)) namespaces_.push_back(*digest);
  }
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
      if (options_.full && listed.empty()) medium_->remove_folder(path);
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
    if (facts->age < options_.grace) continue;
    oldest_.push({facts->age, facts->bytes, name});
    if (oldest_.size() > kCandidatesMax) oldest_.pop();
  }
  return ok_status();
}

/// Selects the oldest copies for removal, until the rest is below the target.
void SharedSweep::judge() {
  phase_ = Phase::clean;
  uint64_t bytes = options_.bytes_max / 1000 * kTargetPermille;
  uint64_t objects = result_.objects;
  const uint64_t wanted = result_.objects - result_.objects * kTargetPermille / 1000;
  const bool needs_room = options_.full && result_.trash_emptied < wanted;
  if (needs_room) {
    bytes = std::min(bytes, result_.bytes * kTargetPermille / 1000);
    objects -= wanted;
  } else if (result_.bytes <= options_.bytes_max) {
    return;
  }
  std::vector<Candidate> by_age;  // the youngest first
  for (; !oldest_.empty(); oldest_.pop()) by_age.push_back(oldest_.top());
  uint64_t bytes_left = result_.bytes;
  uint64_t left = result_.objects;
  for (auto it = by_age.rbegin(); it != by_age.rend(); ++it) {
    if (bytes_left <= bytes && left <= objects) break;
    bytes_left -= it->bytes;
    --left;
    victims_.push_back(*it);
  }
  std::reverse(victims_.begin(), victims_.end());
  phase_ = Phase::remove;
}

Status SharedSweep::remove_some() {
  for (size_t moves = 0; moves < kMovesPerStep && has_time(); ++moves) {
    if (victims_.empty()) {
      phase_ = Phase::clean;
      return ok_status();
    }
    TERRACE_RETURN_IF_ERROR(keep_lease());
    const Candidate victim = victims_.back();
    victims_.pop_back();
    const auto facts = medium_->facts(shared_path(victim.name));
    // Removed, or used since it was selected.
    if (!facts.ok() || facts->age < victim.age || !take_away(victim)) continue;
    result_.swept_objects += 1;
    result_.swept_bytes += victim.bytes;
  }
  return ok_status();
}

/// A full medium needs the space now, and not after the grace in the trash.
bool SharedSweep::take_away(const Candidate& victim) {
  if (options_.full) {
    if (!medium_->remove(shared_path(victim.name)).ok()) return false;
    medium_->remove_folder(shared_folder_path(victim.name.ns, shared_folder_of(victim.name.key)));
    return true;
  }
  if (!trash_copy(medium_.get(), victim.name).ok()) return false;
  // The grace in the trash starts now. If the medium copies, the file has a new age already. If
  // touch() fails, the file is only deleted earlier.
  if (!medium_->copies()) (void)medium_->touch(shared_aside_path(kSharedTrash, victim.name));
  return true;
}

Status SharedSweep::empty_trash() {
  TERRACE_ASSIGN_OR_RETURN(const bool done,
                           clean({kSharedTrash, Nanos(0), &result_.trash_emptied}));
  if (done) phase_ = Phase::namespaces;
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
    phase_ = Phase::leases;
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
  for (size_t looks = 0; looks < kMovesPerStep && !folders_.empty() && has_time(); ++looks) {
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
