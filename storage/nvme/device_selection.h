// Selects the device of the NVMe tier for the next object, and detects slow devices. Pure functions
// over measured values.
#pragma once
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

namespace terrace {

/// The state of a device when space for an object is needed.
struct DeviceLoad {
  uint64_t free_bytes = 0;
  uint64_t capacity_bytes = 0;
  uint64_t queued_bytes = 0;  // of writes that run or wait
  bool accepts = true;        // false: gets no new objects
  /// Only in a full tier: its writes beyond those of the median device, as a share of its capacity.
  std::optional<double> excess_turnover{};
};

/// The devices that may store an object of `bytes`, best first. Free space and a short queue make a
/// device better. Devices without enough space are left out. In a full tier, few writes count
/// instead of free space, because a device has that from its own eviction.
std::vector<size_t> choose_devices(std::span<const DeviceLoad> devices, uint64_t bytes);

/// The recent duration of a device's writes.
struct DevicePace {
  double write_us = 0;    // duration of one request
  bool measured = false;  // there were enough writes
};

/// True if the device's writes take many times longer than the median of its peers, and longer than
/// a minimum. Always false for a device without peers.
bool is_slow(std::span<const DevicePace> devices, size_t which);
}  // namespace terrace
