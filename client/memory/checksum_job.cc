#include "client/memory/checksum_job.h"

#include "base/check.h"
#include "base/system/crc32c.h"

namespace terrace {

void ChecksumJob::add(const FragmentMap& map, ByteRange range, const RegionUses& memory,
                      uint32_t seed) {
  device_ = memory.device();
  spans_.clear();
  const uint64_t found = map.locate(range, FragmentMap::kNoLimit, &spans_);
  TERRACE_CHECK(found == range.bytes);
  for (const RemoteSpan& span : spans_) {
    const std::span<const std::byte> bytes = memory.at(span);
    TERRACE_CHECK(bytes.size() == span.length);
    pieces_.push_back({bytes, crcs_.size()});
  }
  crcs_.push_back(seed);
  bytes_ += range.bytes;
}

void ChecksumJob::compute() {
  for (const Piece& piece : pieces_) crcs_[piece.crc] = crc32c(piece.bytes, crcs_[piece.crc]);
}

void ChecksumJob::join(const Piece& piece, uint32_t crc) {
  crcs_[piece.crc] = crc32c_join(crcs_[piece.crc], crc, piece.bytes.size());
}
}  // namespace terrace
