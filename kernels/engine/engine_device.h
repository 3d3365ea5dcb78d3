// The device of an inference engine, as far as the client library needs it: streams, events and
// copies, with CUDA's rules. Each function is one or two calls into the driver, and all logic is
// above this interface.
//
// Implementations: CudaDevice (cuda_device.h), CpuDevice (cpu_device.h) and TestDevice
// (test_device.h). All functions are thread-safe.
#pragma once
#include <cstddef>
#include <span>

#include "kernels/accelerator.h"
#include "kernels/codec/split.h"
#include "kernels/engine/copy_piece.h"
#include "kernels/host_registration.h"

namespace terrace {

/// A cudaEvent_t.
using DeviceEvent = void*;

class EngineDevice : public SlabOpener {
 public:
  /// The device's PCI address, such as "0000:1b:00.0". Empty if it has none.
  virtual std::string pci_address() const { return {}; }
  /// Whether the device can read a node's memory, so that no CPU has to copy it.
  virtual bool reads_views() const = 0;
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
  /// also for an empty table.
  virtual DeviceResult decode(DeviceStream stream, std::span<DecodeJob> table) = 0;

  /// A new event, which passes when the stream's work so far has ended.
  virtual DeviceResult record(DeviceStream stream, DeviceEvent* out) = 0;
  /// Later work on the stream waits for the event. The caller does not.
  virtual DeviceResult wait(DeviceStream stream, DeviceEvent event) = 0;
  /// Does not block. False also after an error.
  virtual bool passed(DeviceEvent event) = 0;
  /// Blocks until the event has passed.
  virtual DeviceResult synchronize(DeviceEvent event) = 0;
  /// Allowed before the event has passed. Streams that wait for it go on waiting.
  virtual void destroy_event(DeviceEvent event) = 0;
};
}  // namespace terrace
