// Keeps the catalog equal to the manifests in the medium, and to this node's changes that no
// manifest has yet. A refresh takes one listing, and reads each new manifest once. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <vector>

#include "base/loop/loop.h"
#include "base/system/log.h"
#include "storage/shared/medium/shared_calls.h"
#include "storage/shared/segments/segment_catalog.h"

namespace terrace {

class ManifestReader {
 public:
  using Then = std::function<void(const Status&)>;
  /// All outlive the reader.
  struct Parts {
    Loop* loop;
    SharedCalls* calls;
    std::shared_ptr<SharedMedium> medium;
    SegmentCatalog* catalog;
    SharedMetrics* metrics;
    Nanos period;
    Task on_refresh;  // after each successful one
    Task on_damage;   // a damaged manifest was removed, so files may have lost their records
  };
  explicit ManifestReader(Parts parts) : parts_(std::move(parts)) {}
  ~ManifestReader();
  void start();
  /// Callers of refresh() get no answer from now on.
  void stop();

  /// `then(OK)` runs on a later turn, when the catalog has all that the manifests had at this call.
  /// Errors: those of the medium and of SharedCalls::start. `then` may be empty.
  void refresh(Then then);
  /// Adds changes of this node to the catalog; many of them take several turns.
  void apply(const Manifest& changes);
  /// This node has written a manifest. `ids` has one entry for each record given to apply().
  void add_written(const ManifestName& name, const std::vector<SegmentId>& ids);

  /// False before the first successful refresh.
  bool has_read() const { return has_read_; }
  size_t manifest_count() const { return manifests_.size(); }
  uint64_t manifest_bytes() const;
  /// How long the medium takes for a small request.
  Nanos request_time() const { return request_time_; }

 private:
  struct Known {
    std::vector<SegmentId> ids;
    uint64_t listing = 0;  // the last one that had it, or that began before it was written
  };
  struct Change {
    SegmentId id{};
    std::optional<SegmentRecord> record;  // nullopt: SegmentCatalog::release()
  };
  void begin();
  void list();
  void listed(const std::vector<ManifestName>& names);
  void read();
  void take(const ManifestName& name, const StatusOr<Manifest>& manifest);
  void end_round();
  /// Applies a bounded number of changes.
  void apply_some();
  void end(const Status& result);
  void start_call(SharedCall call);

  const Parts parts_;
  std::map<ManifestName, Known> manifests_;
  std::vector<ManifestName> unread_;  // the smallest last, because those report removals
  std::deque<Change> changes_;
  std::vector<Then> waiting_;  // for the next refresh
  std::vector<Then> served_;   // by the running one
  uint64_t listings_ = 0;
  Status round_result_;
  Nanos request_time_ = milliseconds(2);
  bool is_stopped_ = true;
  bool is_running_ = false;
  bool is_wanted_again_ = false;
  bool was_compacted_ = false;  // during this round
  bool awaits_changes_ = false;
  bool has_read_ = false;
  Timer next_refresh_{[this] { begin(); }};
  Timer next_changes_{[this] { apply_some(); }};
  FaultLog damage_log_;
};
}  // namespace terrace
