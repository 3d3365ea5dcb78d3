// Compares the manifests with the segment files that the medium lists, and finds the records that
// repair the manifests. A kill after a publish or a removal leaves such differences, and so does a
// lost manifest. Blocking, in short steps; one thread at a time.
#pragma once
#include <cstdint>
#include <optional>
#include <set>
#include <vector>

#include "storage/shared/segments/segment_files.h"

namespace terrace {

class SegmentSurvey {
 public:
  /// `medium` must outlive this object. The survey adds its repairs to `files`, which must begin as
  /// the merge of the manifests, and to `changes`.
  SegmentSurvey(SharedMedium* medium, Manifest* files, Manifest* changes)
      : medium_(medium), files_(files), changes_(changes) {}

  /// Makes one call of the medium, or several at once. Errors: those of the medium. The next call
  /// then repeats a listing of namespaces, but skips a namespace or a file.
  Status advance();
  bool over() const { return phase_ == Phase::over; }

  /// The namespaces that have a folder.
  const std::set<NamespaceDigest>& namespaces() const { return namespaces_; }
  /// The folders of markers whose files are gone. Complete when the survey is over.
  const std::vector<SegmentId>& unused_markers() const { return unused_markers_; }
  uint64_t files_added() const { return files_added_; }
  uint64_t files_quarantined() const { return files_quarantined_; }

 private:
  enum class Phase : uint8_t { markers, namespaces, files, over };
  Status list_markers();
  Status list_namespaces();
  Status list_page();
  Status add_unnamed();
  Status quarantine_returned();
  void finish();
  void note(SegmentId id, const SegmentRecord& record);

  SharedMedium* const medium_;
  Manifest* const files_;
  Manifest* const changes_;
  Phase phase_ = Phase::markers;
  std::vector<SegmentId> unused_markers_;
  std::set<NamespaceDigest> namespaces_;
  std::vector<NamespaceDigest> remaining_;  // the last one is being listed
  std::set<NamespaceDigest> skipped_;       // their listings have failed
  std::optional<SegmentListing> listing_;
  uint64_t names_in_namespace_ = 0;
  std::set<SegmentId> listed_;
  std::vector<SegmentName> unnamed_;   // listed files that no manifest has
  std::vector<SegmentName> returned_;  // listed files that a manifest calls removed
  uint64_t files_added_ = 0;
  uint64_t files_quarantined_ = 0;
};
}  // namespace terrace
