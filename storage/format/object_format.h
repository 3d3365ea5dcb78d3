// The object header: the bytes before every object, in every tier. docs/reference/formats.md
// specifies it. A golden file per version proves that every later build can read that version.
//
// Layout of a stored object: the header, padded to 4 KiB; then the sections, one after the other,
// padded to 4 KiB at the end of the object. Only the object is aligned to sectors, not its
// sections: a model with many layers and few heads has planes that are smaller than a sector. The
// header holds the section table and one CRC32C per 64 KiB unit of each section. So fsck can
// rebuild the index from headers, and a stale index row that refers to reused space is recognised
// by the other key or generation. Pure functions.
#pragma once
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/chunk_key.h"
#include "base/geometry.h"
#include "base/status.h"
#include "storage/allocator/extent_map.h"

namespace terrace {

struct ObjectHeader {
  static constexpr uint32_t kMagic = 0x4A424F54;  // "TOBJ" in memory order
  static constexpr uint16_t kVersion = 2;
  static constexpr uint16_t kVersionPadded = 1;  // each section is padded to 4 KiB
  static constexpr uint32_t kOptionalBytesMax = 4096;
  /// A copy of an object has the object's version, because it has the same layout.
  uint16_t version = kVersion;
  ChunkKey key;
  NamespaceId ns{};
  uint64_t generation = 0;            // of this copy; grows with every put on the node
  std::string raw_key;                // <= kRawKeyBytesMax
  std::string user_meta;              // <= kUserMetaBytesMax
  std::vector<SectionSpec> sections;  // <= kSectionsMax
  std::vector<uint32_t> unit_crcs;    // section 0's units, then section 1's, ...
  std::vector<Extent> extents;        // where this object is; empty in tiers other than NVMe
  /// unknown bits of later builds are preserved and otherwise ignored
  uint32_t optional_features = 0;
  std::string optional_fields;  // the data of these features; <= kOptionalBytesMax
  bool operator==(const ObjectHeader&) const = default;
};

inline constexpr uint64_t kHeaderBytesMax = 256 * 1024;

/// Size of the header on the medium, a multiple of 4 KiB. It depends only on the counts in `shape`,
/// not on the values, so space can be allocated before the CRCs are known. `extents_max` is an
/// upper bound.
uint64_t header_bytes(const ObjectHeader& shape, size_t extents_max);
/// Upper bound of the number of extents of an object of `stored_bytes`, header included.
size_t extents_max_of(uint64_t stored_bytes);
/// Writes the header and its checksum into `into` (header_bytes() long), padded with zeroes. The
/// header must respect the limits above and have one CRC per unit.
void encode(const ObjectHeader& header, std::span<std::byte> into);
/// Whether to read the zeros after a header's last field. They have no meaning, but a device may
/// return wrong ones only if it is damaged. In memory, reading them costs more than the rest.
enum class HeaderPadding : uint8_t { checked, skipped };
/// kDataLoss: bad magic or checksum, or inconsistent counts. It never reads beyond `bytes`.
/// kFailedPrecondition: the header is undamaged but has a version or a required feature that this
/// build does not know. kOutOfRange: `bytes` is a correct beginning but too short; header_size_of()
/// says how many bytes to read.
StatusOr<ObjectHeader> decode_object_header(std::span<const std::byte> bytes,
                                            HeaderPadding padding = HeaderPadding::checked);
/// The header's full size, a multiple of 4 KiB and at most kHeaderBytesMax, from its first 4 KiB.
/// Works for any version. Errors as above; the checksum is not verified.
StatusOr<uint64_t> header_size_of(std::span<const std::byte> first_sector);

/// The offsets of an object's sections after its header.
class ObjectLayout {
 public:
  /// Uses the version and the sections of `header`. `header_bytes`: its size on the medium.
  ObjectLayout(uint64_t header_bytes, const ObjectHeader& header);
  /// As stored_bytes(), without the header.
  static uint64_t data_bytes_of(const ObjectHeader& header);
  uint64_t stored_bytes() const { return stored_bytes_; }  // header and padding included
  uint64_t logical_bytes() const { return logical_bytes_; }
  uint32_t sections() const { return static_cast<uint32_t>(places_.size()); }
  uint64_t section_offset(uint32_t section) const { return places_[section].stored; }
  /// Where the padding after `section` begins and ends. Most sections have none.
  uint64_t section_end(uint32_t section) const {
    const uint64_t logical_end =
        section + 1 < places_.size() ? places_[section + 1].logical : logical_bytes_;
    return places_[section].stored + (logical_end - places_[section].logical);
  }
  uint64_t padding_end(uint32_t section) const {
    return section + 1 < places_.size() ? places_[section + 1].stored : stored_bytes_;
  }
  uint64_t logical_offset(uint32_t section) const { return places_[section].logical; }
  /// The section that holds logical byte `logical_offset` (< logical_bytes).
  uint32_t section_at(uint64_t logical_offset) const;
  /// Index of the first CRC of `section` in ObjectHeader::unit_crcs.
  uint32_t first_unit(uint32_t section) const { return places_[section].first_unit; }
  uint32_t units() const { return units_; }
  /// The units that have bytes in [begin, end) of the stored object.
  struct UnitRange {
    uint32_t first = 0;  // index in ObjectHeader::unit_crcs
    uint32_t count = 0;
  };
  UnitRange units_in(uint64_t begin, uint64_t end) const;
  /// The units that have these logical bytes. None if the object lacks some of the bytes.
  UnitRange units_of_range(uint64_t offset, uint64_t bytes) const;
  /// The section that has this unit (< units()), an index in ObjectHeader::unit_crcs.
  uint32_t section_of_unit(uint32_t unit) const;
  /// For messages: its section, and its number there.
  std::string unit_name(uint32_t unit) const;
  /// Whether the next section follows this one without padding.
  bool joins_next(uint32_t section) const {
    return section + 1 < places_.size() && section_end(section) == padding_end(section);
  }
  /// Bytes of the stored object.
  struct StoredRange {
    uint64_t offset = 0;
    uint64_t bytes = 0;
  };
  /// Where `count` units lie, from unit `first` of `section` on. They may continue in the sections
  /// that join it. 0 bytes: there are no such units.
  StoredRange run_of_units(uint32_t section, uint32_t first, uint32_t count) const;

 private:
  /// Where a section begins.
  struct Place {
    uint64_t stored = 0;
    uint64_t logical = 0;
    uint32_t first_unit = 0;
  };
  uint64_t stored_bytes_ = 0;
  uint64_t logical_bytes_ = 0;
  uint32_t units_ = 0;
  std::vector<Place> places_;  // by section
};

/// Sizes of an object in the arena and on the device. They depend on each other, because the header
/// holds the extents, and their number depends on the size.
struct StoredSizes {
  uint64_t header_bytes = 0;
  uint64_t stored_bytes = 0;  // header included
};
StoredSizes stored_sizes(const ObjectHeader& header);

/// The whole sectors around some bytes of a stored object. Devices read and write whole sectors.
struct SectorRange {
  uint64_t offset = 0;
  uint64_t bytes = 0;
  uint64_t skip = 0;  // from the first sector's begin to the first of these bytes
};
constexpr SectorRange sectors_of(uint64_t offset, uint64_t bytes) {
  const uint64_t skip = offset % kSectorBytes;
  const uint64_t whole = (skip + bytes + kSectorBytes - 1) / kSectorBytes * kSectorBytes;
  return {offset - skip, whole, skip};
}
/// Maps [offset, offset + bytes) of a stored object, multiples of 4 KiB, to extents of the tier.
/// The result is shorter if the object's extents end earlier.
std::vector<Extent> slice(std::span<const Extent> extents, uint64_t offset, uint64_t bytes);
}  // namespace terrace
