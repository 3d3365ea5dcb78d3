// Bodies of the frames that a shared-memory session adds to wire_format.h: transfers that name
// memory files instead of carrying payload. Every byte is specified in docs/reference/formats.md.
// Pure functions.
#pragma once
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/region.h"
#include "base/status.h"
#include "transport/frames/wire_format.h"

namespace terrace {

/// The file number of the sender's bounce area, which its peer mapped during the handshake.
inline constexpr uint64_t kAreaFile = ~uint64_t{0};
inline constexpr size_t kShmPiecesMax = 1024;  // of one transfer

/// A range of bytes in a memory file that the sender shares.
struct ShmPiece {
  uint64_t file = 0;
  uint64_t offset = 0;
  uint64_t length = 0;
  bool operator==(const ShmPiece&) const = default;
};

std::string pack_pieces(std::span<const ShmPiece> pieces);
/// kInvalidArgument: not a whole number of pieces.
StatusOr<std::vector<ShmPiece>> unpack_pieces(std::string_view bytes);

/// An announced transfer: a write, the request of a read, or its reply.
struct ShmTransfer {
  uint64_t ref = 0;                   // the sender's number of this transfer
  uint64_t answers = 0;               // read_data: the ref of the read
  uint32_t bytes = 0;                 // 0 (of a write) to kFramePayloadBytesMax
  std::vector<RemoteSpan> spans{};    // of the receiver's regions
  std::vector<ShmPiece> pieces{};     // where the bytes are
  std::span<const std::byte> body{};  // from the upper layer
};
std::vector<std::byte> encode(const ShmTransfer& transfer);
/// `body` outlives the result. kInvalidArgument: truncated, over a limit, or spans or pieces that
/// do not add up to the bytes.
StatusOr<ShmTransfer> decode_shm_transfer(FrameType type, std::span<const std::byte> body);

/// The part of a memory file that the process receiving its descriptor maps.
struct ShmFileRange {
  uint64_t offset = 0;  // a multiple of the page size
  uint64_t bytes = 0;
};
inline constexpr size_t kShmFileRangeBytes = 16;
std::vector<std::byte> encode(const ShmFileRange& range);
/// kInvalidArgument: a wrong size, an empty range, more than 1 TiB, or an offset that cannot be
/// mapped.
StatusOr<ShmFileRange> decode_shm_file(std::span<const std::byte> body);
}  // namespace terrace
