// Keeps the nodes' memory that contains views registered with the device. Pool thread.
#pragma once
#include <map>
#include <vector>

#include "client/memory/views.h"
#include "kernels/engine/engine_device.h"

namespace terrace {

class ViewMappings {
 public:
  /// Both outlive this object.
  ViewMappings(const Views* views, EngineDevice* device) : views_(views), device_(device) {}
  /// No copy may read a view any more.
  ~ViewMappings() { follow({}); }
  /// Registers new mappings, and drops those that the client no longer lists. A mapping stays
  /// listed while a view uses it.
  void update();
  /// Whether the device can read all bytes of the view. Call update() first.
  bool readable(const ObjectView& view) const;

 private:
  void follow(const std::vector<ViewMemory>& listed);
  struct Mapping {
    ViewMemory memory;
    bool registered = false;
  };
  const Views* const views_;
  EngineDevice* const device_;
  uint64_t version_ = 0;
  std::map<const std::byte*, Mapping> mappings_;  // by first byte
};
}  // namespace terrace
