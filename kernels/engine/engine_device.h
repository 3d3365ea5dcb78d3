// The device of an inference engine, as far as the client library needs it: streams, events and
// copies, with CUDA's rules. Each function is one or two calls into the driver, and all logic is
// above this interface.
//
// Implementations: CudaDevice (cuda_device.h), CpuDevice (cpu_device.h) and TestDevice
// (test_device.h). All functions are thread-safe.
#pragma once
#include <cstddef>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "kernels/accelerator.h"
#include "kernels/codec/split.h"
#include "kernels/engine/copy_piece.h"
#include "kernels/host_registration.h"

namespace terrace {

/// A cudaEvent_t.
using DeviceEvent = void*;

/// Memory of a device that a network card can reach. No CPU may access it. The destructor frees it.
class DeviceAllocation {
 public:
  virtual ~DeviceAllocation() = default;
  virtual std::span<std::byte> addresses() const = 0;
  /// A descriptor that this object owns. -1: the driver exports none, so a card needs
  /// nvidia-peermem.
  virtual int dmabuf() const = 0;
};

class EngineDevice : public SlabOpener {
 public:
  /// The device's PCI address, such as "0000:1b:00.0". Empty if it has none.
  virtual std::string pci_address() const { return {}; }
  /// Whether the engine's blocks are in host memory, and its work has ended when it starts a load.
  /// Any thread may then write the blocks of the load at once, without copy().
  virtual bool is_host() const { return false; }
  /// Whether the device can read a node's DRAM, so that no CPU has to copy it.
  virtual bool reads_views() const = 0;
  /// The same for a node's HBM tier, which needs no pinning.
  virtual bool reads_hbm_views() const { return reads_views(); }
  /// Whether it can read a node's DRAM only after register_host().
  virtual bool needs_pinned_views() const { return true; }
  /// One sentence for each fast path that this device lacks, with the cost and the cure.
  virtual std::vector<std::string> fallbacks() const { return {}; }
  /// Each later launch uses at most so many of the device's processors; at least 1.
  virtual void limit_processors(uint32_t /*processors*/) {}

  /// Nullopt: the device has no memory of its own, and the next two functions fail.
  virtual std::optional<uint64_t> free_bytes() const { return std::nullopt; }
  /// The error says why a card cannot reach this device, or that its memory is full.
  virtual DeviceResult allocate_for_rdma(uint64_t /*bytes*/,
                                         std::unique_ptr<DeviceAllocation>* /*out*/) {
    return {801, name() + " has no memory of its own"};  // cudaErrorNotSupported
  }
  /// Starts to compute the checksums of such memory with one launch, under the rules of decode().
  /// This launch and later ones see what a card had written before the call.
  virtual DeviceResult checksum(DeviceStream /*stream*/, std::span<ChecksumPiece> /*table*/) {
    return {801, name() + " has no memory of its own"};
  }

  /// Lets copies use `memory`, whole pages, until unregister_host().
  virtual DeviceResult register_host(std::span<const std::byte> memory, HostAccess access) = 0;
  /// No copy may use the memory any more.
  virtual void unregister_host(std::span<const std::byte> memory) = 0;
  /// The contents of this registered memory are no longer needed.
  virtual void discard(std::span<std::byte> /*memory*/) {}

  /// The work on a stream runs in order. Work on different streams has no order, except by wait().
  virtual DeviceResult make_stream(DeviceStream* out) = 0;
  /// The stream's work must have ended.
  virtual void destroy_stream(DeviceStream stream) = 0;
  /// Starts the copies with one launch. The table is in registered memory. The caller keeps it, and
  /// all memory that it names, until a later event of the stream has passed; also after an error.
  virtual DeviceResult copy(DeviceStream stream, std::span<const CopyPiece> table) = 0;
  /// Starts to decode the planes with one launch, under the rules of copy(). The table and the
  /// parts are in registered memory, and the values in the device's. The launch writes each job's
  /// `damaged`, so the table's memory is writable. A device that cannot decode returns an error,
  /// also for an empty table. A GPU reads up to 15 bytes beside a part, within the same page.
  virtual DeviceResult decode(DeviceStream stream, std::span<DecodeJob> table) = 0;

  /// A new event, which passes when the stream's work so far has ended.
  virtual DeviceResult record(DeviceStream stream, DeviceEvent* out) = 0;
  /// Later work on the stream waits for the event. The caller does not.
  virtual DeviceResult wait(DeviceStream stream, DeviceEvent event) = 0;
  /// Does not block. False also after an error.
  virtual bool passed(DeviceEvent event) = 0;
  /// Blocks until the event has passed. After an error, the work before it may still run.
  virtual DeviceResult synchronize(DeviceEvent event) = 0;
  /// Allowed before the event has passed. Streams that wait for it go on waiting.
  virtual void destroy_event(DeviceEvent event) = 0;
  /// Blocks until the stream's work so far has ended or will never run. A device whose record() or
  /// synchronize() can fail must override it.
  virtual void drain(DeviceStream /*stream*/) {}
};
}  // namespace terrace
