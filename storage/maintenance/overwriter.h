// Writes zeros over all of the NVMe tier that holds no object: its free space, and the unused ends
// of extents. That includes what was evicted or erased earlier. It writes one piece at a time, in
// the background. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <vector>

#include "storage/catalog/store_parts.h"
#include "storage/device/sector_memory.h"

namespace terrace {

class Overwriter {
 public:
  explicit Overwriter(StoreParts& store) : store_(store) {}
  /// Starts a pass. None may run. It first waits until the objects that are erased by now have
  /// released their space. `then(OK)` runs on a later turn, when the zeros survive a power cut.
  void run(std::function<void(Status)> then);
  /// Ends the pass, without its `then`. A write may still run.
  void stop();
  /// Of the running pass, or else of the last one.
  uint64_t written_bytes() const { return written_bytes_; }

 private:
  enum class Phase : uint8_t { releases, ends_of_extents, free_space };
  void step();
  void step_objects();
  void step_device();
  void write(std::span<const Extent> extents, uint64_t offset, uint64_t bytes,
             std::shared_ptr<void> space);
  void go_on(const Status& result);

  StoreParts& store_;
  std::function<void(Status)> then_;  // empty: no pass runs
  Phase phase_ = Phase::releases;
  uint64_t next_ = 0;              // index id, or block of the device
  std::vector<uint16_t> devices_;  // that are left; the last one is the current one
  std::shared_ptr<SectorMemory> zeros_;
  uint64_t written_bytes_ = 0;
  Timer timer_{[this] { step(); }};
};
}  // namespace terrace
