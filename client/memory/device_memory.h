// The device memory of nodes that this process has opened for views. A node grants a loan for its
// memory, and may recall it.
#pragma once
#include <cstdint>
#include <map>
#include <memory>
#include <span>
#include <utility>

#include "base/loop/loop.h"
#include "base/status.h"
#include "kernels/accelerator.h"
#include "proto/data.pb.h"
#include "transport/transport.h"

namespace terrace {

/// The device memory of one loan, open in this process. Thread-safe.
class OpenDevice {
 public:
  OpenDevice(std::shared_ptr<SlabOpener> accelerator, std::unique_ptr<OpenedSlab> slab,
             uint64_t loan, uint64_t bytes)
      : accelerator_(std::move(accelerator)), slab_(std::move(slab)), loan_(loan), bytes_(bytes) {}
  uint64_t loan() const { return loan_; }
  /// Device addresses of a range; empty if the range is not inside the loan.
  std::span<const std::byte> at(uint64_t offset, uint64_t length) const;
  /// Copies the bytes at `from`, a device address that at() returned. kUnavailable: the accelerator
  /// failed.
  Status read(const std::byte* from, std::span<std::byte> into) const;

 private:
  const std::shared_ptr<SlabOpener> accelerator_;  // outlives the slab
  const std::unique_ptr<OpenedSlab> slab_;
  const uint64_t loan_;
  const uint64_t bytes_;
};

/// Opens each loan once. Closes it when the node has recalled it and no view uses it any more. Loop
/// thread.
class DeviceMemory {
 public:
  class Listener {
   public:
    /// The loan is closed in this process. The listener tells the node, which may then free the
    /// memory.
    virtual void device_given_back(PeerId peer, uint64_t loan) = 0;

   protected:
    ~Listener() = default;
  };
  /// `accelerator` may be null. Then no loan can be opened.
  DeviceMemory(Loop* loop, std::shared_ptr<SlabOpener> accelerator, Listener* listener);
  ~DeviceMemory();
  /// kFailedPrecondition: no accelerator. kInternal: the node's description of the loan is invalid,
  /// or another loan of this node is still open. kUnavailable: the accelerator cannot open it; the
  /// message says why. The first call for a loan may take milliseconds.
  StatusOr<std::shared_ptr<const OpenDevice>> open(PeerId peer, const proto::DeviceLoan& loan);
  /// The node recalls the loan. If it is not open, the listener is called at once.
  void called_back(PeerId peer, uint64_t loan);
  void session_gone(PeerId peer);

 private:
  struct Open {
    std::shared_ptr<const OpenDevice> device;
    bool called_back = false;
  };
  void close_unused();

  Loop* const loop_;
  const std::shared_ptr<SlabOpener> accelerator_;
  Listener* const listener_;
  std::map<uint64_t, Open> open_;  // by peer; one loan per node at a time
  Timer timer_;
};
}  // namespace terrace
