#include "storage/shared/passes/shared_verify.h"

#include <utility>

namespace terrace {

SharedVerify::SharedVerify(std::shared_ptr<SharedMedium> medium, const SharedVerifyOptions& options,
                           const Clock* clock)
    : medium_(std::move(medium)), options_(options), clock_(clock) {}

Status SharedVerify::step(uint64_t bytes_max) {
  step_ = {};
  if (!abandoned_) until_ = clock_->now() + options_.step;
  Status result;
  while (result.ok() && !over() && !step_.has_damage() && step_.bytes < bytes_max && has_time()) {
    result = advance(bytes_max - step_.bytes);
  }
  if (abandoned_) close();
  return result;
}

Status SharedVerify::advance(uint64_t bytes_max) {
  if (!listed_) return list_namespaces();
  if (check_) return check_some(bytes_max);
  if (!copies_.empty()) {
    check_.emplace(medium_.get(), copies_.back().place());
    return ok_status();
  }
  if (!segments_.empty()) return open_segment();
  if (!folders_listed_) return namespaces_.back().has_segments ? list_segments() : list_folders();
  if (!folders_.empty()) return list_copies();
  folders_listed_ = false;
  namespaces_.pop_back();
  if (namespaces_.empty()) look_at_medium();
  return ok_status();
}

/// Checks the medium at the end, because a file system that is not mounted any more looks like an
/// empty tier without damage.
void SharedVerify::look_at_medium() {
  if (read_last_) return;
  if (const Status there = medium_->probe(); !there.ok()) note(there);
}

void SharedVerify::note(const Status& why) {
  if (incomplete_.ok()) incomplete_ = why;
}

/// Skips a file that cannot be read, for example because of a bad sector or its permissions.
/// Returns an error, which ends the pass, if the medium does not answer or several files in a row
/// cannot be read.
Status SharedVerify::unreadable(const Status& why) {
  ++step_.skipped;
  note(why);
  const bool silent = why.code() == StatusCode::kDeadlineExceeded;
  return silent || ++unreadable_in_a_row_ >= kUnreadableInARowMax ? why : ok_status();
}

StatusOr<std::vector<std::string>> SharedVerify::list(const std::string& folder, size_t names_max) {
  TERRACE_ASSIGN_OR_RETURN(std::vector<std::string> names, medium_->list(folder, names_max));
  if (names.size() >= names_max) {
    note(error(StatusCode::kResourceExhausted, folder + " has " + std::to_string(names_max) +
                                                   " names or more: only that many were looked "
                                                   "at"));
  }
  return names;
}

Status SharedVerify::list_namespaces() {
  for (const bool has_segments : {false, true}) {
    const char* const folder = has_segments ? kSharedSegments : kSharedObjects;
    TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                             list(folder, options_.names_max));
    for (const std::string& name : names) {
      const std::optional<NamespaceDigest> digest = parse_shared_namespace(name);
      if (digest) namespaces_.push_back({*digest, has_segments});
      if (!digest) ++step_.skipped;
    }
  }
  listed_ = true;
  if (namespaces_.empty()) look_at_medium();
  return ok_status();
}

Status SharedVerify::list_folders() {
  folders_listed_ = true;
  const std::string path = std::string(kSharedObjects) + "/" + namespaces_.back().ns.hex();
  const auto names = list(path, options_.names_max);
  if (!names.ok()) return unreadable(names.status());
  for (const std::string& name : *names) {
    const std::optional<uint32_t> folder = parse_shared_folder(name);
    if (folder) folders_.push_back(*folder);
    if (!folder) ++step_.skipped;
  }
  return ok_status();
}

Status SharedVerify::list_copies() {
  const uint32_t folder = folders_.back();
  folders_.pop_back();
  const NamespaceDigest& ns = namespaces_.back().ns;
  const auto names = list(shared_folder_path(ns, folder), options_.names_max);
  if (!names.ok()) return unreadable(names.status());
  for (const std::string& name : *names) {
    const std::optional<SharedLeaf> leaf = parse_shared_leaf(name);
    // A copy in the wrong folder is never found, so it does not count as one of ours.
    const bool ours = leaf && shared_folder_of(leaf->key) == folder;
    if (ours) copies_.push_back({{ns, leaf->key, leaf->generation}});
    if (!ours) ++step_.skipped;
  }
  return ok_status();
}

Status SharedVerify::list_segments() {
  if (!listing_) listing_.emplace(medium_.get(), namespaces_.back().ns);
  StatusOr<std::vector<SegmentName>> page = listing_->next();
  if (page.ok()) segments_ = std::move(*page);
  folders_listed_ = !page.ok() || listing_->over();
  if (folders_listed_) {
    step_.skipped += listing_->foreign();
    listing_.reset();
  }
  return page.ok() ? ok_status() : unreadable(page.status());
}

Status SharedVerify::open_segment() {
  const SegmentName name = segments_.back();
  segments_.pop_back();
  const StatusOr<SegmentRecord> record = read_segment_records(medium_.get(), {&name, 1}).front();
  step_.bytes += segment_head_bytes(name.objects);
  read_last_ = record.ok();
  if (record.ok()) {
    for (uint32_t member = name.objects; member > 0; --member) {
      if (record->has_erased(member - 1)) continue;
      copies_.push_back(SharedCopy::in_segment({record->index, member - 1}));
    }
  } else if (record.status().code() == StatusCode::kDataLoss) {
    damage_log_.warning("event=shared_verify error=\"{}\"", record.status().message());
    step_.objects += name.objects;
    step_.damaged_file = name;
  } else if (record.status().code() != StatusCode::kNotFound) {
    return unreadable(record.status());
  }
  return ok_status();
}

Status SharedVerify::check_some(uint64_t bytes_max) {
  const Status read = check_->step(bytes_max, &step_.bytes);
  read_last_ = read.ok();
  if (read.ok()) {
    unreadable_in_a_row_ = 0;
    if (!check_->over()) return ok_status();
    ++step_.objects;
    copies_.pop_back();
    close();
    return ok_status();
  }
  const SharedCopy copy = std::move(copies_.back());
  const SharedPlace place = copy.place();
  copies_.pop_back();
  close();
  switch (read.code()) {
    case StatusCode::kDataLoss:
      damage_log_.warning("event=shared_verify copy={} error=\"{}\"", place.path, read.message());
      ++step_.objects;
      step_.damaged = copy;
      return ok_status();
    case StatusCode::kNotFound:
      return ok_status();
    case StatusCode::kFailedPrecondition:
      ++step_.skipped;
      return ok_status();
    default:
      return unreadable(read);
  }
}
}  // namespace terrace
