// The data directory. Snapshot N holds the state at the start of log N, and the logs from N on hold
// all later changes.
#pragma once
#include <cstdint>
#include <memory>
#include <set>
#include <string>

#include "base/status.h"
#include "base/system/handle.h"
#include "kernels/mutex.h"
#include "server/index/store/catalog.h"

namespace terrace::vectors {

/// Thread-safe and blocking. Callers hold the store's lock over append() and start_log(), so that
/// the order in the log is that in memory.
class Journal {
 public:
  /// Locks the directory, and reads its files into `catalog`.
  static StatusOr<std::unique_ptr<Journal>> open(const std::string& directory, Catalog* catalog);

  /// After OK the change survives a kill. After an error it is not in the log.
  Status append(Change* change);
  /// Makes the log survive a power loss. After a failed append, tries whether one works again.
  void sync();
  /// The same for a caller that must know the result. Appends wait for it.
  Status sync_now();
  /// Ends the current log, unless it is empty. Returns the number for a snapshot of this moment.
  StatusOr<uint64_t> start_log();
  /// Where a snapshot is written before adopt_snapshot().
  std::string draft_path() const { return directory_ + "/snapshot.new"; }
  /// Makes the synced draft the snapshot `number`, and deletes the files that it replaces.
  /// `overwrite`: it first writes zeros over them.
  Status adopt_snapshot(uint64_t number, bool overwrite);

  /// Whether the files take much longer to read than a snapshot of `live_bytes` would, or are in
  /// doubt.
  bool wants_snapshot(uint64_t live_bytes, uint64_t slack_bytes) const;
  Status health() const;
  uint64_t disk_bytes() const;
  uint64_t damaged_files() const { return damaged_files_; }

 private:
  Journal(std::string directory, Fd lock);
  std::string path(const char* kind, uint64_t number) const;
  StatusOr<std::set<uint64_t>> numbers(const std::string& kind) const;
  Status load(Catalog* catalog) TERRACE_REQUIRES(mutex_);
  Status load_snapshot(uint64_t number, Catalog* catalog) TERRACE_REQUIRES(mutex_);
  Status load_log(uint64_t number, bool last, Catalog* catalog) TERRACE_REQUIRES(mutex_);
  void report_damage(const std::string& file, const char* lost) TERRACE_REQUIRES(mutex_);
  Status create_log(uint64_t number) TERRACE_REQUIRES(mutex_);
  Status cut_log() TERRACE_REQUIRES(mutex_);
  Status overwrite_before(uint64_t number) const;
  void delete_before(uint64_t number) const;

  const std::string directory_;
  const Fd lock_;
  uint64_t damaged_files_ = 0;  // constant after open()
  mutable Mutex mutex_;
  std::shared_ptr<Fd> log_ TERRACE_GUARDED_BY(mutex_);  // shared with a sync in progress
  uint64_t number_ TERRACE_GUARDED_BY(mutex_) = 0;
  uint64_t log_bytes_ TERRACE_GUARDED_BY(mutex_) = 0;
  uint64_t log_records_ TERRACE_GUARDED_BY(mutex_) = 0;
  uint64_t older_bytes_ TERRACE_GUARDED_BY(mutex_) = 0;    // of the snapshot and earlier logs
  uint64_t older_records_ TERRACE_GUARDED_BY(mutex_) = 0;  // of earlier logs
  bool unsynced_ TERRACE_GUARDED_BY(mutex_) = true;
  bool in_doubt_ TERRACE_GUARDED_BY(mutex_) = false;  // a file is damaged, or a sync has failed
  Status append_failure_ TERRACE_GUARDED_BY(mutex_);
  Status sync_failure_ TERRACE_GUARDED_BY(mutex_);
};
}  // namespace terrace::vectors
