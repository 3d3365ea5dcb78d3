// The devices that engines name.
#include <charconv>
#include <optional>
#include <string>

#include "base/crc32c/store_choice.h"
#include "client/terrace.h"
#include "kernels/engine/cpu_device.h"
#include "kernels/engine/cuda_device.h"
#include "kernels/engine/test_device.h"

namespace terrace {
namespace {

/// The number of "KIND:NUMBER", or `plain` for "KIND" alone.
std::optional<uint16_t> number_after(std::string_view kind, std::string_view name, uint16_t plain) {
  if (name == kind) return plain;
  if (!name.starts_with(std::string(kind) + ":")) return std::nullopt;
  const char* const end = name.data() + name.size();
  uint16_t number = 0;
  const std::from_chars_result read = std::from_chars(name.data() + kind.size() + 1, end, number);
  if (read.ec != std::errc() || read.ptr != end) return std::nullopt;
  return number;
}
}  // namespace

StatusOr<std::shared_ptr<EngineDevice>> open_device(std::string_view name) {
  std::unique_ptr<EngineDevice> device;
  if (name == "cpu") {
    device = std::make_unique<CpuDevice>(uses_streaming_stores());
  } else if (const auto lag_ms = number_after("test", name, 10)) {
    device = std::make_unique<TestDevice>(1, std::chrono::milliseconds(*lag_ms));
  } else if (const auto ordinal = number_after("cuda", name, 0)) {
    const DeviceResult made = make_cuda_device(*ordinal, &device);
    if (!made.ok()) return error(StatusCode::kUnavailable, std::string(name) + ": " + made.message);
  } else {
    return error(StatusCode::kInvalidArgument,
                 "device \"" + std::string(name) + "\": one of cpu, cuda:N, test, test:MS");
  }
  return std::shared_ptr<EngineDevice>(std::move(device));
}
}  // namespace terrace
