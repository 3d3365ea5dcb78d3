// The reports of the NVMe tier about its devices.
#include <algorithm>
#include <utility>

#include "storage/nvme/nvme_device_state.h"
#include "storage/nvme/nvme_tier.h"

namespace terrace {

std::vector<DeviceStatus> NvmeTier::status() const {
  std::vector<DeviceStatus> out;
  for (const auto& unit : units_) {
    DeviceStatus status;
    status.device_index = unit->given.device_index;
    status.path = unit->given.path;
    if (there(*unit)) {
      status.bytes = unit->map->capacity_bytes();
      status.used = unit->map->used_bytes();
    }
    status.written_bytes = metrics_->devices[unit->index].write_bytes.get();
    status.trimmed_bytes = metrics_->devices[unit->index].trimmed_bytes.get();
    status.health = health_of(*unit);
    out.push_back(std::move(status));
  }
  return out;
}

uint32_t NvmeTier::readable_devices() const {
  uint32_t mask = 0;
  for (const auto& unit : units_) mask |= readable(*unit) ? uint32_t{1} << unit->index : 0;
  return mask;
}

void NvmeTier::update_gauges() {
  const double days = static_cast<double>((loop_->now() - opened_).count()) * 1e-9 / 86'400;
  for (const auto& unit : units_) {
    NvmeDeviceMetrics& counts = metrics_->devices[unit->index];
    const uint64_t bytes = there(*unit) ? unit->map->capacity_bytes() : 0;
    counts.capacity_bytes.set(bytes);
    counts.used_bytes.set(there(*unit) ? unit->map->used_bytes() : 0);
    counts.health.set(static_cast<uint64_t>(health_of(*unit)));
    if (days <= 0) continue;
    const double a_day = static_cast<double>(counts.write_bytes.get()) / days;
    counts.written_per_day.set(static_cast<uint64_t>(std::min(a_day, 1e18)));
    if (bytes == 0) continue;
    const double milli = 1000 * a_day / static_cast<double>(bytes);
    counts.drive_writes_milli.set(static_cast<uint64_t>(std::min(milli, 1e18)));
  }
}
}  // namespace terrace
