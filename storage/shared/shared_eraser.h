// Erases keys from the shared tier. The keys of a namespace that wait together share one pass,
// because each pass lists the namespace's files. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <unordered_map>
#include <utility>
#include <vector>

#include "storage/shared/medium/shared_calls.h"
#include "storage/shared/medium/shared_set.h"
#include "storage/shared/segment_writer.h"
#include "storage/shared/segments/segment_catalog.h"

namespace terrace {

class SharedErase;

class SharedEraser {
 public:
  using Then = std::function<void(Status)>;
  /// All outlive the eraser.
  struct Parts {
    const Clock* clock;
    SharedCalls* calls;
    std::shared_ptr<SharedMedium> medium;
    const SegmentCatalog* catalog;
    SharedSet* object_files;
    SegmentWriter* writer;
    Nanos step;  // a call starts no more requests after this time
    std::function<void(Task)> later;
    std::function<void(const Manifest&)> record;
  };
  explicit SharedEraser(Parts parts) : parts_(std::move(parts)) {}
  bool idle() const { return erasing_.empty(); }

  /// As SharedTier::erase().
  void erase(const ObjectName& name, SharedPriority priority, Then then);
  bool is_erasing(const ObjectName& name) const { return erasing_.contains(name); }

 private:
  struct Request {
    ChunkKey key;
    bool existed = false;  // even if another node removes it first
    Then then;
  };
  struct Batch {
    NamespaceId ns{};
    NamespaceDigest digest;
    SharedPriority priority = SharedPriority::background;
    std::vector<Request> requests;
    std::shared_ptr<SharedErase> pass;
  };
  void begin(NamespaceId ns);
  void step(const std::shared_ptr<Batch>& batch);
  void end(const Batch& batch, const Status& result);

  const Parts parts_;
  std::unordered_map<ObjectName, uint32_t, ObjectNameHash> erasing_;  // counts the requests
  std::map<NamespaceId, Batch> waiting_;
  std::set<NamespaceId> running_;
};
}  // namespace terrace
