// Keeps the nodes' memory that contains views registered with the device. A GPU needs some 10 ms
// for a slab, so a thread of its own does that, and loads use the ring meanwhile. The thread also
// looks for slabs that are gone, because a pinned slab keeps its pages from the host. Thread-safe.
#pragma once
#include <condition_variable>
#include <map>
#include <thread>
#include <vector>

#include "client/memory/views.h"
#include "client/session/fallbacks.h"
#include "kernels/engine/engine_device.h"

namespace terrace {

class ViewMappings {
 public:
  /// All outlive this object.
  ViewMappings(const Views* views, EngineDevice* device, Fallbacks* fallbacks);
  /// No copy may read a view any more.
  ~ViewMappings();
  /// Begins to register the mappings of new views.
  void update();
  /// Whether the device can read all bytes of the view now.
  bool readable(const ObjectView& view) const;

 private:
  void run();
  /// Queues the new mappings, and the pinned ones that the client no longer lists. A mapping stays
  /// listed while a view uses it.
  void follow(const std::vector<ViewMemory>& listed);
  void add(const ViewMemory& mapping);
  bool has_work() const;
  /// Unpins or pins one slab.
  void step();

  const Views* const views_;
  EngineDevice* const device_;
  Fallbacks* const fallbacks_;
  std::map<uint64_t, ViewMemory> known_;  // by id; of thread_
  uint64_t last_tried_ = 0;               // the id up to which it has tried to pin; of thread_
  std::vector<ViewMemory> gone_;          // still pinned; of thread_
  mutable Mutex mutex_;
  std::condition_variable_any changed_;
  uint64_t version_ TERRACE_GUARDED_BY(mutex_) = 0;  // of the list that thread_ knows
  bool ends_ TERRACE_GUARDED_BY(mutex_) = false;
  std::map<const std::byte*, size_t> registered_ TERRACE_GUARDED_BY(mutex_);  // first byte, bytes
  std::thread thread_;
};
}  // namespace terrace
