// Stands in for a GPU, whose copies cost no CPU time. It copies only when it is told to.
#pragma once
#include <atomic>

#include "kernels/engine/cpu_device.h"

namespace terrace {

class FreeCopyDevice final : public CpuDevice {
 public:
  explicit FreeCopyDevice(bool reads_views) : reads_views_(reads_views) {}
  void set_copying(bool copying) { copying_ = copying; }

  bool is_host() const override { return false; }
  bool reads_views() const override { return reads_views_; }
  bool reads_hbm_views() const override { return reads_views_; }
  DeviceResult copy(DeviceStream stream, std::span<const CopyPiece> table) override {
    return copying_ ? CpuDevice::copy(stream, table) : DeviceResult();
  }

 private:
  const bool reads_views_;
  std::atomic<bool> copying_ = false;
};
}  // namespace terrace
