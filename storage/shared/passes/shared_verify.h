// One pass over the shared tier that reads and verifies every copy, of all namespaces and nodes.
// Blocking, in short steps; one thread at a time.
//
// It lists the medium itself, and does not use the manifests. Copies that are published
// in folders already visited are not checked. A copy that is swept, erased or replaced before its
// turn does not count as damaged: the name contains the generation, so the copy is just missing.
#pragma once
#include <atomic>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/system/log.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_names.h"
#include "storage/shared/medium/shared_object.h"
#include "storage/shared/segments/segment_files.h"
#include "storage/shared/segments/shared_copy.h"

namespace terrace {

struct SharedVerifyOptions {
  Nanos step = seconds(1);  // a step starts no more calls after this time
  /// Names per folder. If a folder has more, the rest is not checked, and incomplete() reports
  /// this.
  size_t names_max = 65536;
};

class SharedVerify {
 public:
  /// The results of one step.
  struct Step {
    uint64_t bytes = 0;                 // read
    uint64_t objects = 0;               // checked to the end, or found damaged
    uint64_t skipped = 0;               // not of Terrace, of a later version, or unreadable now
    std::optional<SharedCopy> damaged;  // at most one, because the step then ends
    std::optional<SegmentName> damaged_file;  // the same for a file whose index is damaged
    bool has_damage() const { return damaged || damaged_file; }
  };
  /// `clock` must exist until this object is destroyed or abandon() has been called.
  SharedVerify(std::shared_ptr<SharedMedium> medium, const SharedVerifyOptions& options,
               const Clock* clock);
  /// Runs a bounded part of the pass, which reads about `bytes_max` bytes. An error of the medium
  /// means that the pass cannot continue. One copy that cannot be read is skipped, but several in a
  /// row end the pass.
  Status step(uint64_t bytes_max);
  const Step& last() const { return step_; }
  bool over() const { return listed_ && namespaces_.empty(); }
  /// The first reason why something was not checked. OK: everything was checked.
  const Status& incomplete() const { return incomplete_; }
  /// The running step starts no more calls, and closes its copy. Any thread may call this.
  void abandon() { abandoned_ = true; }
  /// Closes the copy that is being read. May block, as every call of a medium.
  void close() { check_.reset(); }
  bool open() const { return check_.has_value(); }

 private:
  static constexpr int kUnreadableInARowMax = 8;
  Status advance(uint64_t bytes_max);
  Status list_namespaces();
  void look_at_medium();
  Status list_folders();
  Status list_copies();
  Status list_segments();
  Status open_segment();
  Status check_some(uint64_t bytes_max);
  StatusOr<std::vector<std::string>> list(const std::string& folder, size_t names_max);
  /// Counts a file that cannot be read. Returns an error if the pass must end.
  Status unreadable(const Status& why);
  void note(const Status& why);
  bool has_time() const { return !abandoned_ && clock_->now() < until_; }

  const std::shared_ptr<SharedMedium> medium_;
  const SharedVerifyOptions options_;
  const Clock* const clock_;
  std::atomic<bool> abandoned_{false};
  Nanos until_{0};
  Step step_;
  Status incomplete_;
  int unreadable_in_a_row_ = 0;
  bool read_last_ = false;       // the last read was successful, so the medium works
  bool listed_ = false;          // `namespaces_` has been filled
  bool folders_listed_ = false;  // `folders_` has been filled for the current namespace
  struct Folder {
    NamespaceDigest ns;
    bool has_segments = false;  // or object files
  };
  std::vector<Folder> namespaces_;         // remaining ones; the last one is being visited
  std::vector<uint32_t> folders_;          // remaining ones of that namespace
  std::optional<SegmentListing> listing_;  // of that namespace
  std::vector<SegmentName> segments_;      // remaining ones of the current page
  std::vector<SharedCopy> copies_;         // remaining ones of the current folder or file
  std::optional<SharedCheck> check_;       // of the last of those
  FaultLog damage_log_;
};
}  // namespace terrace
