// Memory files that two processes share. One side makes them and both map them.
// They are sealed against shrinking, because an access beyond the end of a shrunk file would kill
// the process. Thread-confined.
#pragma once
#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/status.h"
#include "base/system/handle.h"
#include "base/system/memory_file.h"
#include "transport/frames/shm_format.h"

namespace terrace {

/// A mapping of a memory file. It ends when this object and all results of hold() are destroyed.
/// Move-only.
class ShmMapping {
 public:
  ShmMapping() = default;
  ShmMapping(ShmMapping&& other) noexcept;
  ShmMapping& operator=(ShmMapping&& other) noexcept;
  ~ShmMapping();
  /// Grows whenever an object with memory is destroyed, in the whole process. Thread-safe.
  static uint64_t ended();
  /// Maps `range` of `file`, which the peer sent. kInvalidArgument: not a memory file, not sealed
  /// against shrinking, or smaller than `range`. kResourceExhausted: it cannot be mapped.
  static StatusOr<ShmMapping> map(const Fd& file, const ShmFileRange& range, bool writable);
  std::span<std::byte> memory() const { return memory_; }
  /// The bytes of [offset, offset + length); empty if they are not all inside.
  std::span<const std::byte> at(uint64_t offset, uint64_t length) const;
  /// Keeps the memory mapped without this object. Thread-safe with other const calls.
  std::shared_ptr<const void> hold() const { return mapped_; }

 private:
  explicit ShmMapping(std::span<std::byte> memory);
  std::span<std::byte> memory_;
  std::shared_ptr<const void> mapped_;
};

/// The bounce area of one direction: 64 slots, each in use until the peer has copied its bytes.
class ShmArea {
 public:
  static constexpr uint64_t kSlotBytes = uint64_t{128} << 10;
  static constexpr uint64_t kSlots = 64;
  static constexpr uint64_t kBytes = kSlots * kSlotBytes;

  void adopt(ShmMapping mapping) { mapping_ = std::move(mapping); }
  /// Takes slots for `bytes` and returns them as a set of bits; 0: too few are free.
  uint64_t take(uint64_t bytes);
  void give_back(uint64_t slots) { free_ |= slots; }
  bool all_free() const { return free_ == ~uint64_t{0}; }
  /// The first `bytes` of the slots, in order: as pieces for the peer, and as memory of this
  /// process.
  static std::vector<ShmPiece> pieces(uint64_t slots, uint64_t bytes);
  std::vector<iovec> memory(uint64_t slots, uint64_t bytes) const;

 private:
  ShmMapping mapping_;
  uint64_t free_ = ~uint64_t{0};
};
static_assert(ShmArea::kSlots == 64, "one bit each");

/// Copies `from` to `to`, in order; equal totals. With `crc_runs`, appends the CRC32C of runs of
/// these lengths to `sums`, and stores large pieces past the caches.
void copy_bytes(std::span<const iovec> from, std::span<const iovec> to,
                std::span<const uint32_t> crc_runs, std::vector<uint32_t>* sums);
}  // namespace terrace
