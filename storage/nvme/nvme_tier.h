// Presents the devices of the NVMe tier as one. Selects a device for each object, and stops using
// devices that are slow or fail. An object is stored whole on one device, so a device that fails
// costs only its own objects. Thread-confined.
#pragma once
#include <array>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/loop/loop.h"
#include "storage/nvme/device_queue.h"
#include "storage/nvme/device_selection.h"
#include "storage/nvme/nvme_device.h"
#include "storage/nvme/nvme_space.h"
#include "storage/types/store_config.h"
#include "storage/types/store_metrics.h"

namespace terrace {

class NvmeTier {
 public:
  /// A set of device indexes.
  using DeviceIndexes = std::vector<uint16_t>;

  NvmeTier(const std::vector<NvmeDevice>& devices, Loop* loop, const StoreConfig& config,
           StoreMetrics* metrics);
  ~NvmeTier();
  /// Stops the probes.
  void stop();
  /// No request may run or wait, except those that hang. Afterwards only space may be freed.
  void close();

  // Space.

  /// Allocates space for an object on the best device that has enough, except those in `avoid`.
  /// Null if there is none.
  std::shared_ptr<NvmeSpace> allocate(uint64_t bytes, const DeviceIndexes& avoid = {});
  /// The same on `device`, if it is given and can_take() the object. Null then asks for eviction
  /// there.
  std::shared_ptr<NvmeSpace> allocate_on(std::optional<uint16_t> device, uint64_t bytes);
  /// Whether the device accepts an object of `bytes`, and has room. In a full tier it is enough
  /// that eviction can make the room, unless the device has got far more than its share of writes.
  bool can_take(uint16_t device_index, uint64_t bytes);
  /// The device with the most free space and the shortest queue; nullopt: none accepts objects. A
  /// full tier prefers the device that has got the fewest writes for its size.
  std::optional<uint16_t> best_device(const DeviceIndexes& avoid = {});
  bool has_several_devices() const { return units_.size() > 1; }
  /// Lets the slow devices take new objects again, before their time. False if no device is slow.
  bool resume_slow_devices();
  /// Space for several objects on one device, contiguous if possible. Empty if there is none.
  /// `device`: only there.
  NvmeSpaces allocate_together(std::span<const uint64_t> sizes, std::optional<uint16_t> device);
  /// For recovery. As ExtentMap::claim; all extents must be on one device. Extents on a missing
  /// device are accepted without a check.
  Status claim(std::span<const Extent> extents, uint64_t bytes);
  /// As ExtentMap::prefetch_claim.
  void prefetch_claim(const Extent& extent);
  void free(std::span<const Extent> extents, uint64_t bytes);
  /// As NvmeMap::withhold.
  void withhold(std::span<const Extent> extents);
  /// As NvmeMap::hold.
  void hold(std::span<const Extent> extents, bool held);
  /// As NvmeMap::held_bytes, summed over the devices that accept new objects.
  uint64_t held_bytes() const;
  /// `freed` is called whenever space was freed.
  void on_freed(std::function<void()> freed);
  /// Summed over the devices that accept new objects; if there is none, over all that are present.
  uint64_t capacity_bytes() const;
  uint64_t free_bytes() const;
  /// Summed over all devices that are present.
  uint64_t total_bytes() const;
  uint64_t used_bytes() const;
  /// Devices on which eviction can free enough space for an object of `bytes`: it would fit below
  /// the limit after eviction of everything that may be evicted. 0: any size.
  DeviceIndexes devices_that_make_room(uint64_t bytes) const;
  /// The size of the largest object that a present device could store if it were empty, even if it
  /// accepts no new objects now.
  uint64_t object_bytes_max() const;

  // Reads and writes.

  /// As DeviceQueue::transfer. All pieces must be on one device. kUnavailable: the device is fenced
  /// or missing, or several reads failed in a row, which is a fault of the device and not a loss of
  /// the stored bytes.
  void transfer(TransferSpec spec);
  /// As DeviceQueue::sync, for the device of `space`.
  void sync(const NvmeSpace& space, std::function<void(Status)> done,
            IoPriority priority = IoPriority::foreground);
  /// True if objects in these extents can be read.
  bool serves(std::span<const Extent> extents) const;
  /// True if every device can be read that was there at the start.
  bool serves_all() const;
  /// Bit i is set if the i-th device can be read.
  uint32_t readable_devices() const;
  /// True if the node has an NVMe tier.
  bool present() const { return !units_.empty(); }
  /// True if a device accepts writes.
  bool works() const;
  bool known(uint16_t device_index) const { return unit_of(device_index) != nullptr; }
  bool missing(uint16_t device_index) const;
  bool idle() const;
  size_t hanging() const;
  /// As DeviceQueue::read_us, for the slowest device.
  uint32_t read_us() const;
  /// As Device::expect_memory and Device::forget_memory, for every device.
  void expect_memory(std::span<std::byte> memory);
  void forget_memory(std::span<std::byte> memory);
  /// Null if the device is missing or unknown.
  Device* device_at(uint16_t device_index) const;

  // Administration.

  /// kNotFound: no such device. kUnavailable: it is missing.
  Status set_draining(uint16_t device_index, bool draining);
  std::vector<DeviceStatus> status() const;
  /// OK, or the latest error of a device if it is not older than `age`.
  Status failure_within(Nanos age) const;

  // Trimming (nvme_trim.cc).

  /// kNotFound: no such device. kUnavailable: it is missing, slow, fenced or draining.
  Status may_trim(uint16_t device_index) const;
  /// As NvmeMap::take_untrimmed. The device must be present.
  bool take_untrimmed(uint16_t device_index, uint64_t* next, Extent* out);
  /// Ends a discard with its result and frees the run.
  void end_trim(const Extent& extent, const Status& result);
  /// As in NvmeMap.
  void trim_hangs(const Extent& extent);
  void hung_trim_ended(const Extent& extent);

  /// The map of a device whose free space can be written now. Errors as may_trim().
  StatusOr<NvmeMap*> map_to_overwrite(uint16_t device_index) const;
  /// As DeviceQueue::sync. The device must be present.
  void sync(uint16_t device_index, std::function<void(Status)> done);

  // Resizing (nvme_resize.cc). The device must be present.

  /// kNotFound: no such device. kUnavailable: it is missing or does not answer.
  Status may_resize(uint16_t device_index) const;
  /// Size of the device, including the space beyond the limit.
  uint64_t device_bytes(uint16_t device_index) const;
  /// Sets a limit: new objects are stored below `bytes` of the device. Also stops trimming.
  void bar_from(uint16_t device_index, uint64_t bytes);
  /// Removes the limit and allows trimming.
  void unbar(uint16_t device_index);
  uint64_t barred_used_bytes(uint16_t device_index) const;
  /// True if a part of the extents is beyond the limit of their device.
  bool barred(std::span<const Extent> extents) const;
  /// The device now has `bytes`. Removes the limit.
  void resized(uint16_t device_index, uint64_t bytes);

  void update_gauges();

 private:
  static constexpr uint32_t kReadErrorsMax = 8;  // read errors in a row until the device is fenced
  /// write errors in a row until the device gets no new objects for kRest
  static constexpr uint32_t kWriteErrorsMax = 4;
  /// successful probes in a row until the device is no longer fenced
  static constexpr uint32_t kProbesGood = 3;
  static constexpr Nanos kProbePeriod = seconds(1);
  static constexpr Nanos kRest = seconds(10);
  static constexpr Nanos kLookPeriod = milliseconds(100);
  static constexpr uint64_t kFullShare = 32;  // the tier is full with less than 1 / this free
  /// Conversations leave a full device whose turnover exceeds the median by more than this.
  static constexpr double kExcessTurnoverMax = 0.25;
  struct Unit;

  bool is_full() const { return free_bytes() < capacity_bytes() / kFullShare; }
  /// Whether the device is usable, and eviction may free more than 1 / kFullShare of it.
  bool takes_turns(const Unit& unit) const;
  /// Of the devices that take turns.
  double median_turnover() const;
  /// The highest possible for a device that takes no turns.
  double excess_turnover(const Unit& unit, double median) const;
  /// Call it after the allocation.
  void add_turnover(Unit* unit, uint64_t bytes);
  /// Null if the device has no room.
  std::shared_ptr<NvmeSpace> allocate_in(Unit* unit, uint64_t bytes);
  /// Devices that may store an object of `bytes`, best first.
  std::vector<Unit*> choose(uint64_t bytes, const DeviceIndexes& avoid);
  Unit* unit_of(uint16_t device_index) const;
  Unit* unit_of(std::span<const Extent> extents) const;
  /// kNotFound: no such device.
  StatusOr<Unit*> asked_for(uint16_t device_index) const;
  /// A kUnavailable error for this device.
  static Status refused(const Unit& unit, const std::string& why);
  bool there(const Unit& unit) const;
  bool readable(const Unit& unit) const;
  bool accepts(const Unit& unit) const;
  /// True if the device accepts new objects, or if no device does and this one is present.
  bool usable(const Unit& unit) const;
  DeviceHealth health_of(const Unit& unit) const;
  void look_for_slow();
  /// Counts the errors of a device and returns the result for the caller of transfer().
  Status ended(Unit* unit, IoKind kind, const Status& result);
  void count_errors(Unit* unit, IoKind kind, uint32_t errors, const Status& result);
  void probe();
  void probe(Unit* unit);

  Loop* const loop_;
  StoreMetrics* const metrics_;
  const Nanos opened_;
  std::vector<std::unique_ptr<Unit>> units_;
  std::array<Unit*, 256> by_index_{};
  Nanos looked_{0};
  bool stopped_ = false;
  Timer prober_;
};
}  // namespace terrace
