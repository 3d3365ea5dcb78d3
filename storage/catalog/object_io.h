// Helpers for stored objects: device requests, rows, headers and checksums. Thread-confined.
#pragma once
#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/limits.h"
#include "base/system/crc32c.h"
#include "storage/dram/arena.h"
#include "storage/format/object_format.h"
#include "storage/format/unit_crcs.h"
#include "storage/index/index.h"
#include "storage/index/metadata_store.h"
#include "storage/nvme/device_queue.h"
#include "storage/types/store_metrics.h"

namespace terrace {

/// Appends the requests that transfer [offset, offset + size of `memory`) of a stored object
/// between `memory` and the device. Offset and sizes are multiples of 4 KiB.
void add_pieces(std::span<const Extent> extents, uint64_t offset, std::span<const iovec> memory,
                std::vector<IoPiece>* out, uint64_t request_bytes_max = kMiB);

/// The checksum of an encoded header in the object's row: CRC32C of all of it.
inline uint32_t header_crc_of(std::span<const std::byte> encoded) {
  return crc32c(encoded);
}
/// Puts as many of the object's extents into the row as it can hold.
void set_extents(MetadataRow* row, std::span<const Extent> extents);
/// The row of an object on NVMe. `extents`: all known extents of the object. `kept`: its retention;
/// null if it has none.
MetadataRow row_of(const IndexEntry& entry, std::span<const Extent> extents,
                   const RetentionRecord* kept);

/// kDataLoss: the header belongs to another object, or to another version of this one.
Status check_identity(const ObjectHeader& header, const IndexEntry& entry);
/// Reads the header of an object in the arena. kDataLoss: it is damaged, or belongs to another
/// object.
StatusOr<ObjectHeader> read_arena_header(const ArenaSpace& space, const IndexEntry& entry,
                                         HeaderPadding padding = HeaderPadding::checked);
/// Decodes a header from any tier. kDataLoss: it is damaged, or belongs to another object.
StatusOr<ObjectHeader> decode_header_of(std::span<const std::byte> bytes, const IndexEntry& entry,
                                        HeaderPadding padding = HeaderPadding::checked);
/// Decodes a header from NVMe. kDataLoss: it is damaged, belongs to another object, or its checksum
/// differs from the row's.
StatusOr<ObjectHeader> decode_nvme_header(std::span<const std::byte> bytes,
                                          const IndexEntry& entry);

/// Fills the padding between and after the sections with zeros. It is written to devices and to the
/// shared tier, so it must not contain bytes of an earlier object.
void clear_padding(const ArenaSpace& space, const ObjectLayout& layout);

/// Verifies every unit of an object in the arena, in bounded steps.
class ArenaCheck {
 public:
  static constexpr uint64_t kStepBytes = kMiB;
  ArenaCheck(ObjectHeader header, std::shared_ptr<ArenaSpace> space);
  /// Verifies about `bytes` more, and counts them. kDataLoss names the section and unit that
  /// differ.
  Status step(uint64_t bytes, Counter* verified);
  bool over() const { return section_ == header_.sections.size(); }
  /// The copy that is being verified.
  const ArenaSpace* space() const { return space_.get(); }

 private:
  const ObjectHeader header_;
  const std::shared_ptr<ArenaSpace> space_;
  const ObjectLayout layout_;
  uint32_t section_ = 0;
  uint32_t unit_ = 0;
  UnitCrcs computed_{header_.key, {}};
};
}  // namespace terrace
