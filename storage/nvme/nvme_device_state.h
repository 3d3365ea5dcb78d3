// The state of one device of the NVMe tier. Only files of storage/nvme/ include this header.
#pragma once
#include <cstddef>
#include <cstdint>
#include <memory>

#include "base/loop/recent_failure.h"
#include "base/system/log.h"
#include "storage/device/sector_memory.h"
#include "storage/nvme/nvme_tier.h"

namespace terrace {

struct NvmeTier::Unit {
  explicit Unit(const NvmeDevice& device)
      : given(device),
        error_log("device_works path=" + device.path),
        fence_log("device_answers_again path=" + device.path) {}

  NvmeDevice given;
  size_t index = 0;
  std::unique_ptr<NvmeMap> map;  // null if the device is missing, like `queue`
  std::unique_ptr<DeviceQueue> queue;
  bool draining = false;
  bool resizing = false;
  bool fenced = false;  // because of errors; the queue knows whether the device hangs
  uint32_t read_errors = 0;
  uint32_t write_errors = 0;
  uint32_t probes_good = 0;
  bool probing = false;
  Nanos rests_until{0};  // gets no new objects before this time
  bool rests_slow = false;
  /// The sum of the allocations, each as a share of the space that eviction may free. It is raised
  /// when the device is away or far behind, so only its difference to other devices has a meaning.
  double turnover = 0;
  std::shared_ptr<SectorMemory> probe_memory;
  RecentFailure failure;
  FaultLog error_log;
  FaultLog fence_log;
  FaultLog rest_log;
};
}  // namespace terrace
