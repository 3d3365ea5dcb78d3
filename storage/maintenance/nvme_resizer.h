// Changes the size of a device of the NVMe tier while the node runs. Thread-confined.
//
// To grow, it first enlarges the file or device, and then makes the new space available to objects.
// To shrink, it first stops allocating space beyond the new size. Then it moves the objects there
// through DRAM to other space, as when a device is emptied. Objects are evicted if there is not
// enough space for all, and at once if they are larger than any device will be. When the space is
// empty and no read uses it, the device is shrunk. So after a power cut at any time, every object
// is where its row says. If the space cannot be emptied in time, the device keeps its size.
#pragma once
#include <cstdint>
#include <memory>

#include "base/loop/loop.h"
#include "storage/catalog/store_parts.h"
#include "storage/types/admin_jobs.h"

namespace terrace {

class NvmeResizer {
 public:
  explicit NvmeResizer(StoreParts& store);
  ~NvmeResizer();
  /// Starts a resize, which ends with pass->over. The target is rounded down to a multiple of 64
  /// MiB. kInvalidArgument: it is less than 64 MiB or more than 16 TiB. kResourceExhausted: another
  /// resize of NVMe runs. kNotFound, kUnavailable: there is no device pass->device_index, or it
  /// does not answer. The pass ends with kUnavailable if objects at the end of the device cannot be
  /// moved, or with the error of the device.
  Status run(std::shared_ptr<ResizePass> pass);
  /// Ends a running pass. Cancels a running change of the device; idle() is true when that has
  /// ended.
  void stop();
  /// True if no device is being changed.
  bool idle() const { return change_ == nullptr; }

 private:
  static constexpr uint32_t kRunningMax = 4;  // objects being moved at once
  static constexpr Nanos kLook = milliseconds(2);
  static constexpr Nanos kPatience = seconds(30);  // without a decrease of the used space
  struct Change;
  void look();
  void look_at_change();
  bool has_barred_spare(uint32_t id) const;
  bool emptied();
  void change_device();
  void changed(const Status& result);
  void call_off(const Status& why);
  void end(const Status& result);

  StoreParts& store_;
  std::shared_ptr<ResizePass> pass_;  // null: no resize runs
  std::shared_ptr<IndexPass> moving_;
  std::unique_ptr<Change> change_;  // null: the device is not being changed
  Nanos progress_{0};
  Timer timer_;
};
}  // namespace terrace
