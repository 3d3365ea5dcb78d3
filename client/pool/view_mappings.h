// Keeps the nodes' memory that contains views registered with the device. A GPU needs some 10 ms
// for a slab, so a thread of its own does that, and loads use the ring meanwhile. Pool thread.
#pragma once
#include <map>
#include <vector>

#include "client/memory/views.h"
#include "client/pool/pool_thread.h"
#include "kernels/engine/engine_device.h"

namespace terrace {

class ViewMappings {
 public:
  /// Both outlive this object.
  ViewMappings(const Views* views, EngineDevice* device) : views_(views), device_(device) {}
  /// No copy may read a view any more.
  ~ViewMappings();
  /// Begins to register new mappings, and to drop those that the client no longer lists. A mapping
  /// stays listed while a view uses it.
  void update();
  /// Whether the device can read all bytes of the view now.
  bool readable(const ObjectView& view) const;

 private:
  void follow(std::vector<ViewMemory> listed);
  void add(const ViewMemory& mapping);
  void remove(const ViewMemory& mapping);

  const Views* const views_;
  EngineDevice* const device_;
  uint64_t version_ = 0;
  std::atomic<bool> posted_{false}, ends_{false};
  std::vector<ViewMemory> known_;  // by id; of thread_
  mutable Mutex mutex_;
  std::map<const std::byte*, size_t> registered_ TERRACE_GUARDED_BY(mutex_);  // first byte, bytes
  PoolThread thread_;
};
}  // namespace terrace
