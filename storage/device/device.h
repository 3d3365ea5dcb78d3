// The interface between the tiers and storage hardware, which can fail or hang.
//
// Implementations: DiskDevice (O_DIRECT file or block device), SimDevice (tests/sim). Used only
// from its loop's thread. Every implementation passes tests/contract/device_contract_test.cc.
#pragma once
#include <cstddef>
#include <cstdint>
#include <functional>
#include <span>

#include "base/loop/op.h"

namespace terrace {

/// A flat store that is addressed in sectors.
class Device {
 public:
  /// The required alignment, and the assumed unit of a torn write.
  static constexpr uint64_t kSectorBytes = 4096;
  static constexpr uint64_t kDiscardBytesMax = uint64_t{64} << 20;
  /// `memory` is exactly the span that the late read or write was started with.
  using Released = std::function<void(std::span<const std::byte> memory)>;

  virtual ~Device() = default;
  /// `offset`, sizes and buffer addresses are multiples of kSectorBytes; sizes are not 0. The
  /// caller keeps the buffer alive until `op` is done, and longer after kDeadlineExceeded (see
  /// on_released). There are no short transfers. Errors: kOutOfRange (past the end), kDataLoss
  /// (media error), kResourceExhausted (no space, or too many operations wait), kUnavailable (the
  /// device is gone or hangs; it does not access the memory), kDeadlineExceeded (the device hangs).
  virtual void read(uint64_t offset, std::span<std::byte> into, Op* op) = 0;
  virtual void write(uint64_t offset, std::span<const std::byte> from, Op* op) = 0;
  /// The same for the parts of a long transfer. Such a request may end only with all others that
  /// were started in the same turn, which costs the loop less.
  virtual void read_batched(uint64_t offset, std::span<std::byte> into, Op* op) {
    read(offset, into, op);
  }
  virtual void write_batched(uint64_t offset, std::span<const std::byte> from, Op* op) {
    write(offset, from, op);
  }
  /// When done OK, every write that was done before this call survives a power cut. Errors as
  /// above.
  virtual void sync(Op* op) = 0;
  /// Tells the device that it need not keep these bytes. Until they are written again, a read
  /// returns undefined bytes. The caller may not read or write them during the call. `bytes` is at
  /// most kDiscardBytesMax, and at most one discard runs at a time. There is no time limit.
  /// kFailedPrecondition: this device does not support discards. Other errors as above.
  virtual void discard(uint64_t offset, uint64_t bytes, Op* op) = 0;
  virtual uint64_t size_bytes() const = 0;
  /// Changes the size to `bytes`, a multiple of kSectorBytes. Bytes beyond a smaller size are lost;
  /// the bytes that a larger size adds are undefined. When done OK, the new size survives a power
  /// cut. A power cut before that leaves the old or the new size. During the call the caller may
  /// not store, read or write anything beyond the smaller of both sizes. At most one resize runs at
  /// a time. There is no time limit. kResourceExhausted: not enough space. kFailedPrecondition: the
  /// size of this device is fixed.
  virtual void resize(uint64_t bytes, Op* op) = 0;
  /// A resize in progress soon ends with kCancelled and the old size. If it is nearly complete, it
  /// ends as if it had not been cancelled.
  virtual void cancel_resize() = 0;
  /// A hint that many requests will use this memory, until forget_memory() or until the device is
  /// destroyed. The device may use it to make these requests cheaper. May be called at any time.
  /// The pages behind the addresses may not change.
  virtual void expect_memory(std::span<std::byte> memory) = 0;
  /// Ends the hint for all memory that overlaps `memory`. Afterwards other pages may be mapped
  /// there. No request that uses this memory may be in progress, not even one that timed out.
  virtual void forget_memory(std::span<std::byte> memory) = 0;

  /// A read or write that ended with kDeadlineExceeded is still in progress in the kernel. Its
  /// memory, and for a write its space on the device, may not be used until `released` is called
  /// with that memory. It is called at most once per operation, on the loop's thread, after the
  /// operation's `done` and never from inside a call of this class. If the device never answers, it
  /// is never called. There is one listener; nullptr removes it.
  virtual void on_released(Released released) = 0;
};
}  // namespace terrace
