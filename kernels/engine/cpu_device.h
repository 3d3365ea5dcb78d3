// The device of an engine whose KV cache is in host memory. A copy runs on the calling thread, so
// every event has passed.
#pragma once
#include "kernels/engine/engine_device.h"
#include "kernels/engine/host_copy.h"

namespace terrace {

class CpuDevice : public EngineDevice {
 public:
  /// `streaming`: as in copy_on_host().
  explicit CpuDevice(bool streaming = true) : streaming_(streaming) {}
  std::string name() const override { return "cpu"; }
  DeviceResult open_slab(const DeviceSlabHandle&, uint64_t, std::unique_ptr<OpenedSlab>*) override {
    return {801, "a CPU cannot read the memory of a GPU"};  // cudaErrorNotSupported
  }
  bool is_host() const override { return true; }
  bool reads_views() const override { return true; }
  bool reads_hbm_views() const override { return false; }
  bool needs_pinned_views() const override { return false; }
  DeviceResult register_host(std::span<const std::byte>, HostAccess) override { return {}; }
  void unregister_host(std::span<const std::byte>) override {}

  DeviceResult make_stream(DeviceStream*) override { return {}; }
  void destroy_stream(DeviceStream) override {}
  DeviceResult copy(DeviceStream, std::span<const CopyPiece> table) override {
    copy_on_host(table, streaming_);
    return {};
  }
  DeviceResult decode(DeviceStream, std::span<DecodeJob> table) override {
    decode_planes(table);
    return {};
  }

  DeviceResult record(DeviceStream, DeviceEvent*) override { return {}; }
  DeviceResult wait(DeviceStream, DeviceEvent) override { return {}; }
  bool passed(DeviceEvent) override { return true; }
  DeviceResult synchronize(DeviceEvent) override { return {}; }
  void destroy_event(DeviceEvent) override {}

 private:
  const bool streaming_;
};
}  // namespace terrace
