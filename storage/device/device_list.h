// The file DEVICES of a data directory. It lists the devices of the NVMe tier, so that a missing,
// moved or replaced device is recognised. docs/reference/formats.md specifies it. The functions
// block.
//
// A directory whose only device is the file inside it has no such file. A device index is never
// reused, so an extent on a removed device can never refer to another device.
#pragma once
#include <string>
#include <string_view>
#include <vector>

#include "storage/device/data_file.h"

namespace terrace {

inline constexpr size_t kNvmeDevicesMax = 16;  // of a node at once, missing ones included
inline constexpr const char* kDeviceListFile = "DEVICES";

struct DeviceRecord {
  uint16_t device_index = 0;
  Uuid device{};
  std::string path;  // the last known path
  bool operator==(const DeviceRecord&) const = default;
};

struct DeviceList {
  uint16_t next_device_index = 0;  // all lower indexes have been assigned
  std::vector<DeviceRecord> devices;
  bool operator==(const DeviceList&) const = default;
};

std::string encode_device_list(const DeviceList& list);
/// kDataLoss: the file is damaged, has another version, or its records contradict each other.
StatusOr<DeviceList> decode_device_list(std::string_view bytes);
Status write_device_list(const std::string& directory, const DeviceList& list);
/// kNotFound: the directory has no such file.
StatusOr<DeviceList> read_device_list(const std::string& directory);
}  // namespace terrace
