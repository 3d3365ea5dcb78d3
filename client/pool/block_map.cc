#include "client/pool/block_map.h"

#include <algorithm>
#include <map>
#include <string>
#include <utility>

namespace terrace {
namespace {
Status bad_pool(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "pool: " + what);
}
}  // namespace

StatusOr<BlockMap> BlockMap::create(const ObjectShape& shape, std::span<const DeviceSegment> pool,
                                    std::span<const uint32_t> block_ids, size_t objects) {
  if (shape.raw()) return bad_pool("a raw namespace has no planes");
  if (objects == 0 || block_ids.empty() || block_ids.size() % objects != 0) {
    return bad_pool(std::to_string(block_ids.size()) + " blocks for " + std::to_string(objects) +
                    " keys; each key needs equally many, at least one");
  }
  const uint32_t highest = *std::max_element(block_ids.begin(), block_ids.end());
  std::map<std::pair<uint16_t, SectionKind>, std::vector<const DeviceSegment*>> of_plane;
  for (const DeviceSegment& segment : pool) {
    if (highest >= segment.block_count) {
      return bad_pool("block " + std::to_string(highest) + " of a cache with " +
                      std::to_string(segment.block_count) + " blocks");
    }
    if (segment.address == nullptr || segment.block_bytes == 0 ||
        segment.block_bytes > std::min(segment.block_stride, shape.bytes())) {
      return bad_pool("layer " + std::to_string(segment.layer) + " has no address, or blocks of " +
                      std::to_string(segment.block_bytes) + " bytes every " +
                      std::to_string(segment.block_stride));
    }
    of_plane[{segment.layer, segment.kind}].push_back(&segment);
  }
  BlockMap map;
  map.block_ids_.assign(block_ids.begin(), block_ids.end());
  map.blocks_per_object_ = static_cast<uint32_t>(block_ids.size() / objects);
  for (const SectionSpec& section : shape.sections) {
    TERRACE_RETURN_IF_ERROR(map.add_section(section, of_plane[{section.layer, section.kind}]));
  }
  return map;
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
      runs_.push_back({runs_.empty() ? 0 : object_bytes(), segment->block_bytes, segment->address,
                       segment->block_stride, block});
    }
  }
  return ok_status();
}

void BlockMap::add_pieces(size_t object, uint64_t object_offset, std::span<const std::byte> outside,
                          PagedDirection direction, std::vector<CopyPiece>* out) const {
  auto run = std::partition_point(runs_.begin(), runs_.end(), [object_offset](const Run& each) {
    return each.object_offset + each.bytes <= object_offset;
  });
  for (; !outside.empty(); ++run) {
    TERRACE_CHECK(run != runs_.end());
    const uint64_t skipped = object_offset - run->object_offset;
    const uint64_t bytes = std::min<uint64_t>(outside.size(), run->bytes - skipped);
    const uint32_t id = block_ids_[object * blocks_per_object_ + run->block];
    std::byte* const paged = run->address + id * run->block_stride + skipped;
    out->push_back(direction == PagedDirection::scatter
                       ? CopyPiece{paged, outside.data(), bytes}
                       : CopyPiece{const_cast<std::byte*>(outside.data()), paged, bytes});
    outside = outside.subspan(bytes);
    object_offset += bytes;
  }
}
}  // namespace terrace
