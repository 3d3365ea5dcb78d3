// Preserves the policy's reuse statistics over a restart. Reads them at the start, and writes them
// periodically and in close() (storage/maintenance/reuse_stats_file.h). No failure here prevents a
// start. The loop collects the statistics in short steps, and a thread writes them.
// Thread-confined.
#pragma once
#include <cstdint>
#include <optional>

#include "base/loop/loop.h"
#include "base/loop/workers.h"
#include "base/system/log.h"
#include "storage/catalog/store_parts.h"
#include "storage/policy/reuse_stats.h"

namespace terrace {

class ReuseStatsRecorder {
 public:
  explicit ReuseStatsRecorder(StoreParts& store);
  ~ReuseStatsRecorder();
  /// Call it inside open(), before the policy knows any object. If the file cannot be used, this is
  /// logged and counted, and the policy starts without statistics.
  void recall();
  /// Writes the statistics every config.uses_period from now on.
  void start();
  /// Writes the statistics once more, and then stops. If a write takes longer than
  /// config.uses_patience for each two million objects, for example on a disk that hangs, it is
  /// given up. The old file then stays intact.
  void stop();
  /// True if no scan or write runs or is about to start.
  bool idle() const { return !scan_ && !writing_ && !last_; }

 private:
  bool wanted() const;
  void arm();
  void begin();
  void tick();
  Nanos patience() const;
  void watch();
  void give_up();
  void write(ReuseStats memory);
  void written(const Status& result);

  StoreParts& store_;
  Timer timer_;  // for the next period, the next step, or the next check of a write
  Workers workers_;
  std::optional<UseScan> scan_;
  int64_t taken_s_ = 0;  // wall-clock time when the scan began
  Nanos until_{0};       // after stop(): when a running write is given up
  bool writing_ = false;
  bool last_ = false;    // one more scan must follow
  bool stopped_ = true;  // no periodic scans
  FaultLog write_log_{"uses_written_again"};
};
}  // namespace terrace
