// Writes zeros over all of DRAM and NVMe that holds no object: the free space, and the unused ends
// of extents. That includes what was evicted or erased earlier. It writes one piece at a time, in
// the background. Thread-confined.
//
// The store goes on meanwhile. A new object on NVMe brings its own zeros for the end of its
// extents. Space that a write has taken and abandoned gets a further round.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "storage/catalog/store_parts.h"
#include "storage/device/sector_memory.h"

namespace terrace {

class NvmeMap;

class Overwriter {
 public:
  explicit Overwriter(StoreParts& store) : store_(store) {}
  /// Starts a pass. None may run. It first waits until the objects that are erased by now have
  /// released their space. `then(OK)` runs on a later turn, when the zeros survive a power cut.
  /// `then` may get an error inside this call.
  void run(std::function<void(Status)> then);
  /// Ends the pass, without its `then`. A write may still run.
  void stop();
  /// On NVMe. Of the running pass, or else of the last one.
  uint64_t written_bytes() const { return written_bytes_; }

 private:
  enum class Phase : uint8_t { releases, dram, ends_of_extents, free_space };
  struct Device {
    uint16_t index = 0;
    NvmeMap* map = nullptr;
    std::optional<uint64_t> awaited{};  // the spaces before this one must settle first
  };
  using Blocks = std::pair<uint64_t, uint64_t>;  // the first one, and the one behind the last
  Status open_devices();
  void step();
  void wait();
  void begin(Phase phase);
  void step_objects();
  void step_device();
  void end_round(Device* device);
  void end(const Status& result);
  void write(std::span<const Extent> extents, uint64_t offset, uint64_t bytes,
             std::shared_ptr<void> space);
  void go_on(const Status& result);

  StoreParts& store_;
  std::function<void(Status)> then_;  // empty: no pass runs
  Phase phase_ = Phase::releases;
  uint64_t next_ = 0;               // index id, or block of the device
  uint32_t spare_done_ = kNoEntry;  // the object whose spare copy was overwritten last
  std::vector<Device> devices_;     // that are left; the last one is the current one
  std::vector<Blocks> round_;       // what the present round on that device covers
  size_t range_ = 0;                // of `round_`
  std::shared_ptr<SectorMemory> zeros_;
  uint64_t written_bytes_ = 0;
  Timer timer_{[this] { step(); }};
};
}  // namespace terrace
