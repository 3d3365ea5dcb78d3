#include "storage/shared/passes/segment_survey.h"

#include <algorithm>
#include <string>

namespace terrace {

Status SegmentSurvey::advance() {
  if (phase_ == Phase::markers) return list_markers();
  if (phase_ == Phase::namespaces) return list_namespaces();
  if (!unnamed_.empty()) return add_unnamed();
  if (!returned_.empty()) return quarantine_returned();
  if (!remaining_.empty()) return list_page();
  finish();
  return ok_status();
}

/// Before the files, so that a marker's file is in their listing unless it is gone.
Status SegmentSurvey::list_markers() {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           medium_->list(kSharedErased, SharedRequest::kNamesMax));
  for (const std::string& name : names) {
    if (const auto id = parse_erased_folder(name)) unused_markers_.push_back(*id);
  }
  phase_ = Phase::namespaces;
  return ok_status();
}

Status SegmentSurvey::list_namespaces() {
  // In pages, because the files of a namespace that a short listing lacks would count as removed.
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedPages> pages,
                           medium_->list_pages(kSharedSegments));
  while (!pages->over()) {
    TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names, pages->next());
    for (const std::string& name : names) {
      if (const auto ns = parse_shared_namespace(name)) namespaces_.insert(*ns);
    }
  }
  remaining_.assign(namespaces_.begin(), namespaces_.end());
  phase_ = Phase::files;
  return ok_status();
}

Status SegmentSurvey::list_page() {
  const NamespaceDigest ns = remaining_.back();
  if (!listing_) listing_.emplace(medium_, ns);
  const StatusOr<std::vector<SegmentName>> page = listing_->next();
  if (page.ok()) {
    names_in_namespace_ += page->size();
    for (const SegmentName& name : *page) {
      listed_.insert(name.id);
      const auto named = files_->find(name.id);
      if (named != files_->end() && named->second.is_removed) {
        returned_.push_back(name);
      } else if (named == files_->end() || named->second.index == nullptr) {
        unnamed_.push_back(name);
      }
    }
    if (!listing_->over()) return ok_status();
    if (names_in_namespace_ == 0) medium_->remove_folder(segment_folder(ns));
  } else {
    skipped_.insert(ns);
  }
  listing_.reset();
  names_in_namespace_ = 0;
  remaining_.pop_back();
  return page.status();
}

Status SegmentSurvey::add_unnamed() {
  // Each file takes two requests.
  const size_t count = std::clamp<size_t>(medium_->requests_at_once() / 2, 1, unnamed_.size());
  const std::vector<SegmentName> names(unnamed_.end() - static_cast<ptrdiff_t>(count),
                                       unnamed_.end());
  unnamed_.resize(unnamed_.size() - count);
  const std::vector<StatusOr<SegmentRecord>> records = read_segment_records(medium_, names);
  Status first_error;
  for (size_t i = 0; i < count; ++i) {
    Status result = records[i].status();
    if (result.ok()) {
      note(names[i].id, *records[i]);
      ++files_added_;
    } else if (result.code() == StatusCode::kDataLoss) {
      result = quarantine_segment(medium_, names[i]);
      if (result.ok()) ++files_quarantined_;
    }
    if (result.code() != StatusCode::kNotFound) first_error.update(result);
  }
  return first_error;
}

/// Such a file is from a backup, for example. It may have erased objects whose markers are gone.
Status SegmentSurvey::quarantine_returned() {
  const SegmentName name = returned_.back();
  returned_.pop_back();
  const Status moved = quarantine_segment(medium_, name);
  if (moved.ok()) ++files_quarantined_;
  return moved.code() == StatusCode::kNotFound ? ok_status() : moved;
}

/// A node publishes a file before its record. The manifests were read before the listings, so a
/// file that they have and the listings lack is gone.
void SegmentSurvey::finish() {
  for (const auto& [id, record] : *files_) {
    if (record.index == nullptr || listed_.contains(id)) continue;
    if (!skipped_.contains(record.index->name.tags.ns)) note(id, {.is_removed = true});
  }
  std::erase_if(unused_markers_,
                [this](SegmentId id) { return !skipped_.empty() || listed_.contains(id); });
  phase_ = Phase::over;
}

void SegmentSurvey::note(SegmentId id, const SegmentRecord& record) {
  (*files_)[id].merge(record);
  (*changes_)[id].merge(record);
}
}  // namespace terrace
