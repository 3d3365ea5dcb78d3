// One pass of the elected sweeper over the shared tier. It measures the tier, evicts copies until
// the tier is below its capacity, and deletes old files. Blocking, in short steps; one thread at a
// time.
//
// It evicts only copies that are older than the grace and were not used since. A copy is first
// renamed into the trash, and deleted after it has been there for the grace. Each step applies to
// an exact generation. So two sweepers at once, or one that has lost its lease, do no harm: the
// second one finds nothing to rename.
//
// If the medium has no room for new objects, a pass first empties the trash, however young it is.
// If that is too little, it deletes the oldest copies until 95 % of the files and bytes remain.
#pragma once
#include <cstdint>
#include <memory>
#include <optional>
#include <queue>
#include <string>
#include <vector>

#include "storage/shared/medium/shared_lease.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_names.h"

namespace terrace {

inline constexpr const char* kSweeperLease = "sweeper";

struct SweepOptions {
  uint64_t bytes_max = 0;
  Nanos grace = seconds(3600);
  Nanos lease = seconds(180);
  Nanos quarantine_kept = seconds(7 * 24 * 3600);
  Nanos step = seconds(1);  // a step starts no more calls after this time
  bool full = false;        // the medium refuses new objects
};

/// The results of a pass so far.
struct SweepResult {
  uint64_t bytes = 0;  // of all objects, before the pass removed any
  uint64_t objects = 0;
  uint64_t swept_objects = 0;
  uint64_t swept_bytes = 0;
  uint64_t trash_emptied = 0;
  uint64_t leftovers_removed = 0;  // temporaries, leases, old quarantine
  uint64_t errors = 0;             // after which the pass continued
  Status last_error;
};

class SharedSweep {
 public:
  /// The caller must hold `lease`. nullopt: it needs none, because the medium is full and its
  /// sweeper makes no room. `clock` must outlive this object.
  SharedSweep(std::shared_ptr<SharedMedium> medium, const SweepOptions& options,
              std::optional<SharedLease> lease, const Clock* clock);
  /// Runs a bounded part of the pass. kAborted: the lease is lost, and nothing more is removed.
  /// Other errors: those of the medium. The pass skips a copy that is unavailable, and returns
  /// kUnavailable only after several such errors in a row.
  Status step();
  bool over() const { return phase_ == Phase::over; }
  const SweepResult& result() const { return result_; }

 private:
  static constexpr size_t kListMax = 65536;
  static constexpr size_t kLooksPerStep = 512;
  static constexpr size_t kErrorsInARowMax = 8;
  static constexpr size_t kMovesPerStep = 64;
  static constexpr size_t kCandidatesMax = 65536;   // the oldest copies; the next pass finds more
  static constexpr uint64_t kTargetPermille = 950;  // of the capacity: the target if it is exceeded
  enum class Phase : uint8_t {
    empty_trash,
    namespaces,
    folders,
    look,
    judge,
    remove,
    clean,
    leases,
    over
  };
  struct Candidate {
    Nanos age{0};
    uint64_t bytes = 0;
    SharedName name;
    bool operator>(const Candidate& other) const { return age > other.age; }
  };
  Status run_phase();
  Status keep_lease();
  /// Whether the current step may start another call to the medium. A whole step is one SharedCall,
  /// so it must end before the deadline even if the file system is slow.
  bool has_time() const { return clock_->now() < step_until_; }
  Status list_namespaces();
  Status list_folders();
  Status look();
  void judge();
  Status remove_some();
  bool take_away(const Candidate& victim);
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
  Phase phase_ = Phase::namespaces;
  SweepResult result_;
  std::vector<NamespaceDigest> namespaces_;  // remaining ones; the last one is being visited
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
