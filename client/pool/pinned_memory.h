// Host memory that a device can read and write.
#pragma once
#include <memory>
#include <string>
#include <utility>

#include "base/status.h"
#include "base/system/buffer.h"
#include "kernels/engine/engine_device.h"

namespace terrace {

/// OK, or kInternal with the device's message.
inline Status status_of(const DeviceResult& result) {
  return result.ok() ? ok_status() : error(StatusCode::kInternal, "device: " + result.message);
}

class PinnedMemory {
 public:
  /// `device` outlives the memory. kResourceExhausted: the host or the device has too little.
  static StatusOr<std::unique_ptr<PinnedMemory>> allocate(EngineDevice* device, uint64_t bytes) {
    TERRACE_ASSIGN_OR_RETURN(AlignedBuffer buffer, AlignedBuffer::allocate(bytes));
    return pin(device, std::move(buffer));
  }
  static StatusOr<std::unique_ptr<PinnedMemory>> pin(EngineDevice* device, AlignedBuffer buffer) {
    const DeviceResult pinned = device->register_host(buffer.span(), HostAccess::read_write);
    if (!pinned.ok()) {
      return error(StatusCode::kResourceExhausted, std::to_string(buffer.size()) + " bytes for " +
                                                       device->name() + ": " + pinned.message);
    }
    return std::unique_ptr<PinnedMemory>(new PinnedMemory(device, std::move(buffer)));
  }
  /// No copy may use the memory any more.
  ~PinnedMemory() { device_->unregister_host(buffer_.span()); }
  PinnedMemory(const PinnedMemory&) = delete;
  PinnedMemory& operator=(const PinnedMemory&) = delete;
  std::span<std::byte> span() { return buffer_.span(); }

 private:
  PinnedMemory(EngineDevice* device, AlignedBuffer buffer)
      : device_(device), buffer_(std::move(buffer)) {}
  EngineDevice* const device_;
  AlignedBuffer buffer_;
};
}  // namespace terrace
