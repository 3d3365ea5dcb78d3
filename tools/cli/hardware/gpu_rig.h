// A GPU with a stream, pinned host memory and device memory, for checks and measurements. All
// functions block. Single-threaded.
#pragma once
#include <functional>
#include <memory>
#include <span>

#include "base/clock.h"
#include "client/pool/pinned_memory.h"
#include "kernels/cuda_gpu.h"

namespace terrace {

class GpuRig {
 public:
  /// Both memories have at least `bytes`. kUnavailable: no driver, or no such GPU.
  static StatusOr<std::unique_ptr<GpuRig>> open(int ordinal, uint64_t bytes);
  ~GpuRig();

  int ordinal() const { return ordinal_; }
  CudaGpu& gpu() const { return *gpu_; }
  /// As an engine's client has it.
  const std::shared_ptr<EngineDevice>& device() const { return device_; }
  DeviceStream stream() const { return stream_; }
  std::span<std::byte> host() const { return host_->span(); }
  /// The device's addresses.
  std::span<std::byte> memory() const { return memory_; }

  /// Waits for the stream. `started` is the result of the launch before.
  Status finish(const DeviceResult& started) const;
  /// One plain copy of the driver, within or between the two memories.
  Status copy(std::byte* to, const std::byte* from, uint64_t bytes) const;
  /// Copy the first bytes of one memory to the other.
  Status upload(uint64_t bytes) const { return copy(memory_.data(), host().data(), bytes); }
  Status download(uint64_t bytes) const { return copy(host().data(), memory_.data(), bytes); }

 private:
  explicit GpuRig(int ordinal) : ordinal_(ordinal) {}

  const int ordinal_;
  std::shared_ptr<CudaGpu> gpu_;
  std::shared_ptr<EngineDevice> device_;
  DeviceStream stream_ = nullptr;
  std::unique_ptr<PinnedMemory> host_;
  std::span<std::byte> memory_;
};

/// The median seconds of five calls of `work`. `before` runs ahead of each, and is not timed.
StatusOr<double> median_seconds(const std::function<Status()>& work,
                                const std::function<Status()>& before = nullptr);
}  // namespace terrace
