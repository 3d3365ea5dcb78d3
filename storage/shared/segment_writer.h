// Publishes objects in segment files: one file for the objects that have the same tags and come
// together. Thread-confined; blocking calls run on the threads of the tier.
#pragma once
#include <atomic>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/loop/loop.h"
#include "base/system/log.h"
#include "storage/shared/manifest_writer.h"
#include "storage/shared/segments/segment_files.h"
#include "storage/types/object_name.h"
#include "storage/types/store_metrics.h"

namespace terrace {

/// An object that is to be published. Its memory must not change.
struct SharedSource {
  NamespaceId ns{};
  SegmentObject object;
  std::vector<std::shared_ptr<void>> holds;  // own the memory of the object
  /// Runs once, on a later turn. OK: the object survives the loss of this node. kDataLoss: this
  /// source is damaged. kAborted: the key is being erased or was erased meanwhile, or the source of
  /// another caller was damaged; try again. kResourceExhausted: the medium is full, or too many
  /// calls wait. kUnavailable, kDeadlineExceeded.
  std::function<void(Status)> then;
};

class SegmentWriter {
 public:
  /// All outlive the writer.
  struct Parts {
    Loop* loop;
    SharedCalls* calls;
    std::shared_ptr<SharedMedium> medium;
    ManifestReader* reader;
    ManifestWriter* manifests;
    StoreMetrics* metrics;
    std::function<void(Task)> later;
    /// Returns the work that must precede a file of the namespace. That runs on any thread.
    std::function<std::function<Status()>(NamespaceId)> preparation;
    std::function<void(SharedShortage)> on_refusal;
    std::function<void(uint64_t file_bytes)> on_file;
    std::function<void(const ObjectName&)> on_object;
  };
  explicit SegmentWriter(Parts parts) : parts_(std::move(parts)) {}
  ~SegmentWriter() { parts_.loop->disarm(&timer_); }
  bool idle() const { return publishing_.empty(); }

  /// Objects of the foreground are durable ones. They wait a few milliseconds for others, and end
  /// when a manifest has them. Those of the background wait for send_background().
  ///
  /// If the key is already being published, the source joins that publish, and only its key counts.
  /// But a durable source follows a publish of the background, whose file may be evicted at once.
  void add(SharedSource source, const SegmentTags& tags, SharedPriority priority);
  void send_background();

  bool is_publishing(const ObjectName& name) const { return publishing_.contains(name); }
  bool is_publishing_durably(const ObjectName& name) const;
  /// Whether a copy that is older than this purge is being published.
  bool publishes_before(NamespaceId ns, uint64_t purge_number) const;
  /// The key is being erased, so its publishes fail. `then` runs when none runs any more, which may
  /// be at once. A publish that hangs erases its own copy later.
  void abort(const ObjectName& name, Task then);

 private:
  using Erased = std::atomic<bool>;
  struct Publishing {
    std::shared_ptr<Erased> erased;
    uint64_t purge_stamp = 0;
    bool is_durable = false;
    std::vector<std::pair<SharedSource, SegmentTags>> following;
    std::vector<std::function<void(Status)>> waiting;  // the source is that of the first one
    std::vector<Task> erases;
  };
  /// Objects share a file only if they expire at about the same time.
  struct FileKey {
    SharedPriority priority = SharedPriority::foreground;
    NamespaceId ns{};
    SegmentTags tags;
    uint32_t expiry_period = 0;
    auto operator<=>(const FileKey&) const = default;  // NOLINT(modernize-use-nullptr)
  };
  struct File;
  void send_due();
  void send(const std::shared_ptr<File>& file);
  void written(const std::shared_ptr<File>& file, const Status& result);
  void count_file(const File& file);
  void end_all(const File& file, const Status& result);
  void end(const ObjectName& name, const Status& result);

  const Parts parts_;
  std::map<FileKey, std::shared_ptr<File>> open_files_;
  std::unordered_map<ObjectName, Publishing, ObjectNameHash> publishing_;
  /// Publishes that exceeded their deadline. A thread that hangs may still create the copy.
  std::unordered_multimap<ObjectName, std::weak_ptr<Erased>, ObjectNameHash> late_;
  Timer timer_{[this] { send_due(); }};
  FaultLog log_{"shared_publish_works"};
};

/// The reason under which an error is counted.
SharedFailure failure_of(const Status& why);
Status erased_meanwhile();
}  // namespace terrace
