// Collects this node's changes of the shared tier, and writes them as new manifests. It compacts
// the manifests when there are too many. Thread-confined.
#pragma once
#include <memory>
#include <utility>
#include <vector>

#include "base/loop/loop.h"
#include "base/system/log.h"
#include "storage/shared/manifest_reader.h"
#include "storage/shared/medium/shared_lease.h"

namespace terrace {

inline constexpr const char* kCompactorLease = "compactor";

class ManifestWriter {
 public:
  using Then = ManifestReader::Then;
  /// All outlive the writer.
  struct Parts {
    Loop* loop;
    SharedCalls* calls;
    std::shared_ptr<SharedMedium> medium;
    ManifestReader* reader;
    SharedMetrics* metrics;
    Nanos delay;    // until a change is written, and after a failure
    Nanos timeout;  // of a call
    std::function<void(SharedShortage)> on_refusal;
  };
  explicit ManifestWriter(Parts parts) : parts_(std::move(parts)) {}
  ~ManifestWriter() { parts_.loop->disarm(&timer_); }
  /// From now on it writes changes at once, and gives up after a failure.
  void stop();
  bool idle() const { return !is_writing_ && ids_.empty() && waiting_.empty(); }

  /// The caller also gives the changes to ManifestReader::apply(), at the latest in the `then` of
  /// the next flush().
  void add(const Manifest& changes);
  /// Writes all changes so far. `then` runs on a later turn, and may be empty. After an error of
  /// the medium or of SharedCalls::start, the writer tries again by itself.
  void flush(Then then);

 private:
  void write_at(Nanos time);
  void write();
  void written(const Status& result, const std::vector<Then>& waiting);
  void compact();

  const Parts parts_;
  Manifest pending_;
  std::vector<SegmentId> ids_;  // one for each record that was merged into `pending_`
  std::vector<Then> waiting_;
  Nanos due_ = Nanos::max();
  bool is_writing_ = false;
  bool is_compacting_ = false;
  bool is_stopped_ = false;
  LeaseSight compactor_seen_;
  Timer timer_{[this] { write(); }};
  FaultLog write_log_{"shared_manifest_written"};
  FaultLog compaction_log_{"shared_manifests_compacted"};
};
}  // namespace terrace
