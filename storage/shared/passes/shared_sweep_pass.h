// One pass of a sweeper over the shared tier. It repairs the manifests, removes expired files,
// evicts files until the tier is below its capacity, and deletes leftovers. Blocking, in short
// steps; one thread at a time.
//
// Durable objects and object files stay until the grace after their last use has passed. Files are
// immutable, and all sweepers choose their victims in the same order. So two sweepers at once, or
// one that has lost its lease, do no harm: the second one finds nothing to remove.
//
// If the medium has no room for new objects, a pass first empties the trash, however young it is.
// If that is too little, it deletes the oldest files until 95 % of the files and bytes remain.
#pragma once
#include <chrono>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <queue>
#include <string>
#include <utility>
#include <vector>

#include "storage/shared/medium/shared_lease.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_names.h"
#include "storage/shared/passes/segment_survey.h"

namespace terrace {

/// Releases up to 0.4.0 elect a sweeper under another name, which sees only the object files.
inline constexpr const char* kSweeperLease = "segment-sweeper";

struct SweepOptions {
  uint64_t bytes_max = 0;
  Nanos grace = seconds(3600);
  Nanos lease = seconds(180);
  Nanos quarantine_kept = seconds(7 * 24 * 3600);
  Nanos step = seconds(1);  // a step starts no more calls after this time
  bool full = false;        // the medium refuses new objects
  /// The pass only evicts the segment files that the manifests name, so it lists no files.
  bool only_evicts = false;
  std::map<std::string, std::chrono::seconds> max_ages{};  // by tenant
};

/// The results of a pass so far.
struct SweepResult {
  uint64_t bytes = 0;  // of all objects, before the pass removed any
  uint64_t objects = 0;
  uint64_t files = 0;
  uint64_t bytes_left = 0;   // once all its victims are gone
  uint64_t files_added = 0;  // to the manifests
  uint64_t files_quarantined = 0;
  uint64_t swept_objects = 0;  // evicted or expired
  uint64_t swept_bytes = 0;
  uint64_t trash_emptied = 0;
  uint64_t leftovers_removed = 0;  // temporaries, leases, old quarantine
  uint64_t errors = 0;             // after which the pass continued
  Status last_error;
};

class SharedSweep {
 public:
  /// The caller must hold `lease`. nullopt: the pass cannot wait for the elected sweeper. `clock`
  /// must outlive this object.
  SharedSweep(std::shared_ptr<SharedMedium> medium, const SweepOptions& options,
              std::optional<SharedLease> lease, const Clock* clock);
  /// Runs a bounded part of the pass. kAborted: the lease is lost, and nothing more is removed.
  /// Other errors: those of the medium. The pass skips a copy that is unavailable, and returns
  /// kUnavailable only after several such errors in a row.
  Status step();
  bool over() const { return phase_ == Phase::over; }
  const SweepResult& result() const { return result_; }
  /// What the pass has found or done since the last call, for a manifest.
  Manifest take_changes() { return std::exchange(changes_, {}); }

 private:
  static constexpr size_t kListMax = 65536;
  static constexpr size_t kLooksPerStep = 512;
  static constexpr size_t kErrorsInARowMax = 8;
  static constexpr size_t kRemovalsPerStep = 64;
  static constexpr size_t kCandidatesMax = 65536;  // the oldest object files; a later pass has more
  static constexpr uint64_t kTargetPermille = 970;      // of the capacity, if it is exceeded
  static constexpr uint64_t kFullTargetPermille = 950;  // of what a full medium has
  enum class Phase : uint8_t {
    empty_trash,
    manifests,
    survey,
    owners,
    namespaces,
    folders,
    look,
    judge,
    remove,
    clean,
    markers,
    retire,
    leases,
    over
  };
  /// A file that may leave.
  struct Candidate {
    Nanos age{0};
    uint64_t bytes = 0;
    uint64_t objects = 0;
    std::string path;
    std::optional<SegmentId> segment{};
    bool operator>(const Candidate& other) const { return age > other.age; }
  };
  Status run_phase();
  Status keep_lease();
  /// Whether the current step may start another call to the medium. A whole step is one SharedCall,
  /// so it must end before the deadline even if the file system is slow.
  bool has_time() const { return clock_->now() < step_until_; }
  Status read_manifests();
  Status survey();
  Status list_owners();
  Status list_namespaces();
  Status list_folders();
  Status look();
  std::chrono::seconds max_age_of(const NamespaceDigest& ns) const;
  bool is_over(const SegmentRecord& record, int64_t now_s) const;
  /// Counts the segment files, and selects those that must go. Returns the others that may go, the
  /// next victim first.
  std::vector<Candidate> judge_segments();
  void judge();
  Status remove_some();
  Status remove_markers();
  Status retire_owner();
  Status empty_trash();
  Status clean_one();
  struct Cleaned {
    const char* folder;
    Nanos kept;
    uint64_t* count;
  };
  /// Deletes old files from the folder, as many as the step has time for. True: all are checked.
  StatusOr<bool> clean(const Cleaned& now);
  Status forget_some_leases();

  const std::shared_ptr<SharedMedium> medium_;
  const SweepOptions options_;
  const std::optional<SharedLease> lease_;
  const Clock* const clock_;
  Nanos lease_until_{0};
  Nanos step_until_{0};
  Phase phase_;
  SweepResult result_;
  Manifest segments_;
  Manifest changes_;
  SegmentSurvey survey_{medium_.get(), &segments_, &changes_};
  std::map<NamespaceDigest, std::chrono::seconds> max_ages_;
  /// The owners' records of namespaces that have no folder, as far as the pass knows so far.
  std::map<NamespaceDigest, std::string> unused_owners_;
  size_t markers_removed_ = 0;               // folders of the survey
  std::vector<NamespaceDigest> namespaces_;  // with object files; the last one is being visited
  std::vector<uint32_t> folders_;            // of that namespace, likewise
  struct Leaf {
    SharedLeaf leaf;
    std::optional<SharedMedium::Facts> facts;  // if the listing reported them
  };
  std::vector<Leaf> leaves_;  // remaining copies of the current folder
  std::priority_queue<Candidate, std::vector<Candidate>, std::greater<>> oldest_;  // youngest first
  std::vector<Candidate> victims_;  // the oldest last
  size_t errors_in_a_row_ = 0;
  size_t cleaning_ = 0;
  std::vector<SharedMedium::Listed> leftovers_;
  bool listed_ = false;  // `leftovers_` has the files of the folder that is being cleaned
  bool leases_listed_ = false;
};
}  // namespace terrace
