#include "client/pool/block_map.h"

#include <algorithm>
#include <map>
#include <string>
#include <utility>

#include "base/limits.h"
#include "client/coded/planes.h"

namespace terrace {
namespace {
Status bad_pool(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "pool: " + what);
}

/// A raw object is its blocks, one after the other, in one section.
StatusOr<std::shared_ptr<const ObjectShape>> shape_of_blocks(std::span<const DeviceSegment> pool,
                                                             uint64_t blocks) {
  uint64_t bytes = 0;
  for (const DeviceSegment& segment : pool) {
    if (segment.block_bytes > (kObjectBytesMax - bytes) / blocks)
      return bad_pool(std::to_string(blocks) + " blocks make an object of more than 1 GiB");
    bytes += blocks * segment.block_bytes;
  }
  return std::make_shared<const ObjectShape>(ObjectShape{{{.bytes = bytes}}, {0, bytes}, {0}, {0}});
}

/// Blocks of one token are tiny, and often adjacent. The limit leaves a GPU enough pieces to share.
bool extend_piece(const CopyPiece& next, CopyPiece* piece) {
  constexpr uint64_t kJoinedBytesMax = 8 * kKiB;
  const bool joins = piece->bytes + next.bytes <= kJoinedBytesMax &&
                     piece->to + piece->bytes == next.to && piece->from + piece->bytes == next.from;
  if (joins) piece->bytes += next.bytes;
  return joins;
}
}  // namespace

Status BlockMap::check_ids(std::span<const DeviceSegment> pool, std::span<const uint32_t> block_ids,
                           size_t objects) {
  if (objects == 0 || block_ids.empty() || block_ids.size() % objects != 0) {
    return bad_pool(std::to_string(block_ids.size()) + " blocks for " + std::to_string(objects) +
                    " keys; each key needs equally many, at least one");
  }
  const uint32_t highest = *std::max_element(block_ids.begin(), block_ids.end());
  for (const DeviceSegment& segment : pool) {
    if (highest >= segment.block_count) {
      return bad_pool("block " + std::to_string(highest) + " of a cache with " +
                      std::to_string(segment.block_count) + " blocks");
    }
  }
  return ok_status();
}

StatusOr<BlockMap> BlockMap::create(const ObjectShape& shape, std::span<const DeviceSegment> pool,
                                    std::span<const uint32_t> block_ids, size_t objects) {
  if (pool.empty()) return bad_pool("it has no segment");
  std::map<std::pair<uint16_t, SectionKind>, std::vector<const DeviceSegment*>> of_plane;
  for (const DeviceSegment& segment : pool) {
    if (segment.address == nullptr || segment.block_bytes == 0 ||
        segment.block_bytes > std::min(segment.block_stride, shape.bytes())) {
      return bad_pool("layer " + std::to_string(segment.layer) + " has no address, or blocks of " +
                      std::to_string(segment.block_bytes) + " bytes every " +
                      std::to_string(segment.block_stride));
    }
    const SectionSpec& first = shape.sections[0];
    const bool is_raw = first.kind == SectionKind::raw;
    of_plane[is_raw ? std::pair(first.layer, first.kind) : std::pair(segment.layer, segment.kind)]
        .push_back(&segment);
  }
  BlockMap map;
  map.block_ids_.assign(block_ids.begin(), block_ids.end());
  map.blocks_per_object_ = static_cast<uint32_t>(block_ids.size() / objects);
  for (const SectionSpec& section : shape.sections) {
    TERRACE_RETURN_IF_ERROR(map.add_section(section, of_plane[{section.layer, section.kind}]));
  }
  return map;
}

StatusOr<BlockMap> BlockMap::create(const NamespaceInfo& ns, std::span<const DeviceSegment> pool,
                                    std::span<const uint32_t> block_ids, size_t objects) {
  std::shared_ptr<const ObjectShape> shape = ns.chunk_shape;
  if (shape->raw()) {
    TERRACE_ASSIGN_OR_RETURN(shape, shape_of_blocks(pool, block_ids.size() / objects));
  }
  TERRACE_ASSIGN_OR_RETURN(BlockMap map, create(*shape, pool, block_ids, objects));
  map.shape_ = std::move(shape);
  if (ns.codec == nullptr) return map;
  for (const CodedPlane& plane : ns.codec->planes()) {
    const Stretch& stretch = *map.stretch_at(plane.offset);
    const uint64_t skipped = plane.offset - stretch.object_offset;
    const bool aligned =
        ((reinterpret_cast<uintptr_t>(stretch.address) + skipped) | stretch.block_stride) % 2 == 0;
    if (aligned && skipped + extent_bytes(plane) <= stretch.bytes) continue;
    return bad_pool("the plane at byte " + std::to_string(plane.offset) + " of coded namespace \"" +
                    ns.name + "\" is not within one block of one segment, or is at an odd address");
  }
  return map;
}

std::vector<BlockMap::Stretch>::const_iterator BlockMap::stretch_at(uint64_t object_offset) const {
  return std::partition_point(stretches_.begin(), stretches_.end(),
                              [object_offset](const Stretch& each) {
                                return each.object_offset + each.bytes <= object_offset;
                              });
}

std::byte* BlockMap::address(size_t object, const Stretch& stretch) const {
  const uint32_t id = block_ids_[object * blocks_per_object_ + stretch.block];
  return id == kSkipped ? nullptr : stretch.address + id * stretch.block_stride;
}

std::byte* BlockMap::address(size_t object, uint64_t object_offset) const {
  const Stretch& stretch = *stretch_at(object_offset);
  std::byte* const begin = address(object, stretch);
  return begin == nullptr ? nullptr : begin + (object_offset - stretch.object_offset);
}

Status BlockMap::add_section(const SectionSpec& section,
                             std::span<const DeviceSegment* const> segments) {
  uint64_t block_bytes = 0;
  for (const DeviceSegment* segment : segments) block_bytes += segment->block_bytes;
  if (block_bytes * blocks_per_object_ != section.bytes) {
    return bad_pool("a plane of layer " + std::to_string(section.layer) + " has " +
                    std::to_string(section.bytes) + " bytes; " +
                    std::to_string(blocks_per_object_) + " blocks of " +
                    std::to_string(block_bytes) + " bytes do not add up to it");
  }
  for (uint32_t block = 0; block < blocks_per_object_; ++block) {
    for (const DeviceSegment* segment : segments) {
      stretches_.push_back({stretches_.empty() ? 0 : object_bytes(), segment->block_bytes,
                            segment->address, segment->block_stride, block});
    }
  }
  return ok_status();
}

void BlockMap::add_pieces(size_t object, uint64_t object_offset, std::span<const std::byte> outside,
                          PagedDirection direction, std::vector<CopyPiece>* out) const {
  const std::byte* last_segment = nullptr;  // of the last piece
  for (auto stretch = stretch_at(object_offset); !outside.empty(); ++stretch) {
    TERRACE_CHECK(stretch != stretches_.end());
    const uint64_t skipped = object_offset - stretch->object_offset;
    const uint64_t bytes = std::min<uint64_t>(outside.size(), stretch->bytes - skipped);
    if (std::byte* const paged = address(object, *stretch)) {
      const CopyPiece piece =
          direction == PagedDirection::scatter
              ? CopyPiece{paged + skipped, outside.data(), bytes}
              : CopyPiece{const_cast<std::byte*>(outside.data()), paged + skipped, bytes};
      const bool same_segment = std::exchange(last_segment, stretch->address) == stretch->address;
      if (!same_segment || !extend_piece(piece, &out->back())) out->push_back(piece);
    }
    outside = outside.subspan(bytes);
    object_offset += bytes;
  }
}
}  // namespace terrace
