// A device that shows a test where each launch writes, before the launch starts.
#pragma once
#include <functional>
#include <future>
#include <memory>
#include <utility>
#include <vector>

#include "kernels/engine/engine_device.h"

namespace terrace::e2e {

class WatchedDevice final : public EngineDevice {
 public:
  using Watcher = std::function<void(const std::vector<const std::byte*>& destinations)>;
  WatchedDevice(std::shared_ptr<EngineDevice> device, Watcher watcher)
      : device_(std::move(device)), watcher_(std::move(watcher)) {}
  /// Pinning a node's memory takes until then. Call it before a client uses the device.
  void hold_slabs_until(std::shared_future<void> then) { slabs_ = std::move(then); }

  DeviceResult copy(DeviceStream stream, std::span<const CopyPiece> table) override {
    show(table, &CopyPiece::to);
    return device_->copy(stream, table);
  }
  DeviceResult decode(DeviceStream stream, std::span<DecodeJob> table) override {
    show(table, &DecodeJob::values);
    return device_->decode(stream, table);
  }

  std::string name() const override { return device_->name(); }
  DeviceResult open_slab(const DeviceSlabHandle& handle, uint64_t bytes,
                         std::unique_ptr<OpenedSlab>* out) override {
    return device_->open_slab(handle, bytes, out);
  }
  bool reads_views() const override { return device_->reads_views(); }
  bool reads_hbm_views() const override { return device_->reads_hbm_views(); }
  DeviceResult register_host(std::span<const std::byte> memory, HostAccess access) override {
    if (access == HostAccess::read_only && slabs_.valid()) slabs_.wait();
    return device_->register_host(memory, access);
  }
  void unregister_host(std::span<const std::byte> memory) override {
    device_->unregister_host(memory);
  }
  void discard(std::span<std::byte> memory) override { device_->discard(memory); }
  DeviceResult make_stream(DeviceStream* out) override { return device_->make_stream(out); }
  void destroy_stream(DeviceStream stream) override { device_->destroy_stream(stream); }
  DeviceResult record(DeviceStream stream, DeviceEvent* out) override {
    return device_->record(stream, out);
  }
  DeviceResult wait(DeviceStream stream, DeviceEvent event) override {
    return device_->wait(stream, event);
  }
  bool passed(DeviceEvent event) override { return device_->passed(event); }
  DeviceResult synchronize(DeviceEvent event) override { return device_->synchronize(event); }
  void destroy_event(DeviceEvent event) override { device_->destroy_event(event); }
  void drain(DeviceStream stream) override { device_->drain(stream); }

 private:
  template <class Table, class Field>
  void show(Table table, Field destination) const {
    std::vector<const std::byte*> destinations;
    for (const auto& row : table) destinations.push_back(row.*destination);
    watcher_(destinations);
  }

  const std::shared_ptr<EngineDevice> device_;
  const Watcher watcher_;
  std::shared_future<void> slabs_;
};
}  // namespace terrace::e2e
