#include "storage/catalog/object_io.h"

#include <algorithm>
#include <cstring>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/system/crc32c.h"
#include "storage/nvme/nvme_space.h"

namespace terrace {

void add_pieces(std::span<const Extent> extents, uint64_t offset, std::span<const iovec> memory,
                std::vector<IoPiece>* out, uint64_t request_bytes_max) {
  for (const iovec& run : memory) {
    auto* at = static_cast<std::byte*>(run.iov_base);
    for (const Extent& extent : slice(extents, offset, run.iov_len)) {
      for (uint64_t done = 0; done < extent.bytes();) {
        const uint64_t bytes = std::min(request_bytes_max, extent.bytes() - done);
        out->push_back({extent.offset() + done, {at, bytes}, extent.device});
        at += bytes;
        done += bytes;
      }
    }
    offset += run.iov_len;
  }
}

void set_extents(MetadataRow* row, std::span<const Extent> extents) {
  const size_t kept = std::min(extents.size(), kRowExtentsMax);
  row->extents.assign(extents.begin(), extents.begin() + static_cast<ptrdiff_t>(kept));
  row->extents_complete = kept == extents.size();
}

MetadataRow row_of(const IndexEntry& entry, std::span<const Extent> extents,
                   const RetentionRecord* kept) {
  MetadataRow row;
  row.key = entry.key;
  row.ns = entry.ns;
  row.generation = entry.generation;
  row.logical_bytes = entry.logical_bytes;
  row.stored_bytes = entry.stored_bytes();
  row.sections = entry.sections;
  row.header_crc = entry.header_crc;
  row.header_bytes = uint32_t{entry.header_blocks} * kSectorBytes;
  if (kept != nullptr) row.kept = *kept;
  row.worth = entry.worth;
  set_extents(&row, extents);
  // If the object's device is missing, only the extents in its row are known.
  if (NvmeMap::bytes_of(extents) < row.stored_bytes) row.extents_complete = false;
  return row;
}

Status check_identity(const ObjectHeader& header, const IndexEntry& entry) {
  if (header.key == entry.key && header.ns == entry.ns && header.generation == entry.generation &&
      header.sections.size() == entry.sections) {
    return ok_status();
  }
  return error(StatusCode::kDataLoss, "object " + entry.key.hex() + " generation " +
                                          std::to_string(entry.generation) + ": its header names " +
                                          header.key.hex() + " generation " +
                                          std::to_string(header.generation));
}

StatusOr<ObjectHeader> read_arena_header(const ArenaSpace& space, const IndexEntry& entry,
                                         HeaderPadding padding) {
  const uint64_t bytes = uint64_t{entry.header_blocks} * kSectorBytes;
  if (const std::span<const std::byte> first = space.first_run(); first.size() >= bytes) {
    return decode_header_of(first.first(bytes), entry, padding);
  }
  std::vector<iovec> memory;
  space.memory(0, bytes, &memory);
  std::vector<std::byte> gathered;
  for (const iovec& run : memory) {
    const auto* start = static_cast<const std::byte*>(run.iov_base);
    gathered.insert(gathered.end(), start, start + run.iov_len);
  }
  return decode_header_of(gathered, entry, padding);
}

StatusOr<ObjectHeader> decode_header_of(std::span<const std::byte> bytes, const IndexEntry& entry,
                                        HeaderPadding padding) {
  TERRACE_ASSIGN_OR_RETURN(ObjectHeader header, decode_object_header(bytes, padding));
  TERRACE_RETURN_IF_ERROR(check_identity(header, entry));
  return header;
}

StatusOr<ObjectHeader> decode_nvme_header(std::span<const std::byte> bytes,
                                          const IndexEntry& entry) {
  TERRACE_ASSIGN_OR_RETURN(ObjectHeader header, decode_header_of(bytes, entry));
  if (header_crc_of(bytes) != entry.header_crc) {
    return error(StatusCode::kDataLoss,
                 "object " + entry.key.hex() + ": its header is not the one that its row names");
  }
  return header;
}

void clear_padding(const ArenaSpace& space, const ObjectLayout& layout) {
  std::vector<iovec> memory;
  for (uint32_t s = 0; s < layout.sections(); ++s) {
    const uint64_t begin = layout.section_end(s);
    if (layout.padding_end(s) > begin) space.memory(begin, layout.padding_end(s) - begin, &memory);
  }
  for (const iovec& run : memory) std::memset(run.iov_base, 0, run.iov_len);
}

ArenaCheck::ArenaCheck(ObjectHeader header, std::shared_ptr<ArenaSpace> space)
    : header_(std::move(header)),
      space_(std::move(space)),
      layout_(space_->bytes() - ObjectLayout::data_bytes_of(header_), header_) {}

Status ArenaCheck::step(uint64_t bytes, Counter* verified) {
  for (uint64_t done = 0; done < bytes && !over();) {
    const uint64_t section_bytes = header_.sections[section_].bytes;
    const uint64_t length = unit_bytes(section_bytes, unit_);
    computed_.memory.clear();
    space_->memory(layout_.section_offset(section_) + uint64_t{unit_} * kCrcUnitBytes, length,
                   &computed_.memory);
    computed_.sections = header_.sections;
    computed_.section = section_;
    computed_.first_unit = unit_;
    computed_.compute();
    verified->add(length);
    if (length > 0 &&
        computed_.crcs.front() != header_.unit_crcs[layout_.first_unit(section_) + unit_]) {
      return error(StatusCode::kDataLoss, "object " + header_.key.hex() + " section " +
                                              std::to_string(section_) + " unit " +
                                              std::to_string(unit_) + ": checksum differs");
    }
    done += length;
    if (++unit_ >= units_of(section_bytes)) {
      unit_ = 0;
      ++section_;
    }
  }
  return ok_status();
}
}  // namespace terrace
