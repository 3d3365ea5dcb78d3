// Device memory for a storage tier: slabs, background copies between them and host memory, and
// handles through which other processes of the host read them.
//
// Implementations: CudaAccelerator (cuda_accelerator.h) and HostAccelerator
// (host_accelerator.h), its CPU version in ordinary memory. Both pass
// kernels/accelerator_contract.h and, on a GPU, gpu_check. This interface does not know chunks.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>

#include "kernels/device_memory.h"

namespace terrace {

/// Names a slab to another process of the same host: a cudaIpcMemHandle_t, or the CPU version's own
/// format. Every process that has the handle can read and write the whole slab.
struct DeviceSlabHandle {
  std::array<std::byte, 64> bytes{};
};

/// One allocation of device memory. One thread at a time may call it. Copies run in the background;
/// those of one direction run in the order in which they were started.
class DeviceSlab {
 public:
  struct Piece {
    uint64_t offset = 0;  // in the slab
    std::byte* host = nullptr;
    uint64_t bytes = 0;
  };
  /// Runs once per copy, on a thread of the accelerator. It must not block.
  using Ended = std::function<void(const DeviceResult&)>;

  /// Waits for running copies. If the device hangs, that takes forever, so do not destroy the slab
  /// then.
  virtual ~DeviceSlab() = default;
  virtual uint64_t size_bytes() const = 0;
  /// Copies host memory to the slab. Neither may change until `ended` has run. An error means that
  /// the copy was refused and `ended` will not run; cudaErrorInvalidValue (1): a piece is outside
  /// the slab.
  virtual DeviceResult copy_in(std::span<const Piece> pieces, Ended ended) = 0;
  /// Copies the slab to host memory, with the same rules. The bytes have arrived when `ended` runs
  /// with OK.
  virtual DeviceResult copy_out(std::span<const Piece> pieces, Ended ended) = 0;
  /// The handle for Accelerator::open_slab in another process. cudaErrorNotSupported (801): this
  /// device or system cannot share memory.
  virtual DeviceResult handle(DeviceSlabHandle* out) const = 0;
};

/// A slab of another process, mapped into this one until the object is destroyed. Later writes of
/// the owner are visible.
class OpenedSlab {
 public:
  virtual ~OpenedSlab() = default;
  /// A device pointer; an ordinary pointer in the CPU version.
  virtual std::byte* address() const = 0;
  /// Copies the slab's bytes from `offset` on into `into`. The range must be inside the slab.
  /// Blocks and is slow, so use it for checks only, and not while the process captures a CUDA
  /// stream. Thread-safe.
  virtual DeviceResult read(uint64_t offset, std::span<std::byte> into) const = 0;
};

/// What a client needs to read the slabs of a node.
class SlabOpener {
 public:
  virtual ~SlabOpener() = default;
  /// For logs and `terrace tier status`: "cuda:0 NVIDIA H100", "host".
  virtual std::string name() const = 0;
  /// `bytes` is the size that the slab's owner reported. cudaErrorInvalidValue (1) if the handle is
  /// not that of a live slab, belongs to this process, or names a slab of another size. CUDA cannot
  /// check the size, so on a GPU the caller must trust the process that sent it.
  virtual DeviceResult open_slab(const DeviceSlabHandle& handle, uint64_t bytes,
                                 std::unique_ptr<OpenedSlab>* out) = 0;
};

class Accelerator : public SlabOpener {
 public:
  /// The slab is filled with zeros. cudaErrorMemoryAllocation (2): the device has not enough
  /// memory.
  virtual DeviceResult make_slab(uint64_t bytes, std::unique_ptr<DeviceSlab>* out) = 0;
  /// Registers `memory` (whole pages that stay mapped), so that copies from and to it use DMA
  /// without a copy by the driver, until forget_host(). Takes about 5 ms per 100 MiB. After an
  /// error, copies still work but are much slower.
  virtual DeviceResult expect_host(std::span<std::byte> memory) = 0;
  /// `memory` must be a range that was passed to expect_host(), and no copy of it may be running.
  virtual DeviceResult forget_host(std::span<std::byte> memory) = 0;
};
}  // namespace terrace
