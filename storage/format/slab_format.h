// The bytes that make a slab self-describing: its header block, and a directory with one entry per
// 4 KiB block. docs/reference/formats-slab.md specifies them. Pure functions.
#pragma once
#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <span>

#include "base/status.h"

namespace terrace {

struct SlabHeader {
  static constexpr uint64_t kMagic = 0x42414C5352524554;  // "TERRSLAB" in memory order
  static constexpr uint16_t kVersion = 2;
  std::array<std::byte, 16> uuid{};   // of this slab; new each time it is created
  uint64_t data_bytes = 0;            // after the directory
  uint64_t first_block = 0;           // number of its first data block, counted over the arena
  std::array<std::byte, 16> owner{};  // the data directory whose node created it; zeros: none
  uint64_t epoch = 0;  // identifies its memory file; grows with each new file, also over restarts
  bool operator==(const SlabHeader&) const = default;
};

/// The directory entry of the data block with the same number. Only the first block of an extent
/// has an entry that is not zero.
struct SlabDirectoryEntry {
  static constexpr uint32_t kLast = ~uint32_t{0};
  /// Value of `next` without a commit word: a device may still be writing into this extent. After a
  /// kill, requests of the dead process end at an unknown time, so the next runs do not use the
  /// extent. Each run decrements the value, and the run that finds kFillingOver uses the extent
  /// again.
  static constexpr uint32_t kFilling = kLast - 1;
  static constexpr uint32_t kFillingOver = kFilling - 8;
  uint32_t blocks = 0;  // number of blocks of the extent that begins here; 0: none begins here
  uint32_t next = 0;    // arena block at which the object continues; kLast: this is its last extent
  /// Generation of the object whose header begins here; 0: none, or not committed. Written last
  /// when an object is committed, and cleared first when its space is freed.
  std::atomic<uint64_t> commit{0};
};
static_assert(sizeof(SlabDirectoryEntry) == 16, "lies in the slab as it is");

inline constexpr uint64_t kSlabHeaderBytes = 4096;
/// Offset of the claim word in the header block. The checksum does not cover it. It is 0 until the
/// slab first belongs to a tenant, whose clients may then have mapped it. Set before anything is
/// written to the slab.
inline constexpr uint64_t kSlabClaimOffset = 4080;
/// Offset of a slab's data in its file: after header and directory, at a multiple of 2 MiB so that
/// huge pages fit both parts.
constexpr uint64_t slab_data_offset(uint64_t data_bytes) {
  constexpr uint64_t kAlign = uint64_t{2} << 20;
  const uint64_t bytes = kSlabHeaderBytes + data_bytes / 4096 * sizeof(SlabDirectoryEntry);
  return (bytes + kAlign - 1) / kAlign * kAlign;
}

/// Writes the header block.
void encode(const SlabHeader& header, std::span<std::byte, kSlabHeaderBytes> into);
/// kDataLoss: bad magic or checksum. kFailedPrecondition: another version.
StatusOr<SlabHeader> decode_slab_header(std::span<const std::byte, kSlabHeaderBytes> block);
}  // namespace terrace
