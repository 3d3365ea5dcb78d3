#include "storage/shared/medium/shared_object.h"

#include <algorithm>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/bytes.h"
#include "base/check.h"
#include "base/limits.h"
#include "base/system/crc32c.h"

namespace terrace {
namespace {

std::string_view text_of_digest(const ChunkKey& digest) {
  return {reinterpret_cast<const char*>(digest.digest.data()), digest.digest.size()};
}

/// kDataLoss: the copy ends early. Other errors come from the medium and do not mean damage.
Status read_whole(const SharedPlace& place, SharedBytes* from, uint64_t offset,
                  std::span<std::byte> into) {
  Status read = of_medium(from->read(offset, into));
  return read.code() == StatusCode::kOutOfRange ? damaged_copy(place, read.message()) : read;
}

/// The bytes of one copy in a segment file.
class PartOfFile final : public SharedBytes {
 public:
  PartOfFile(std::unique_ptr<SharedBytes> file, const SharedPlace& place)
      : file_(std::move(file)), offset_(place.offset), bytes_(place.bytes) {}
  uint64_t size() const override {
    return std::min(bytes_, file_->size() - std::min(offset_, file_->size()));
  }
  Status read(uint64_t offset, std::span<std::byte> into) override {
    return file_->read(offset_ + offset, into);
  }

 private:
  const std::unique_ptr<SharedBytes> file_;
  const uint64_t offset_;
  const uint64_t bytes_;
};

/// `again`: drops this machine's cached bytes of the copy, because they may be what is damaged.
StatusOr<std::unique_ptr<SharedBytes>> open_copy(SharedMedium* medium, const SharedPlace& place,
                                                 bool again) {
  StatusOr<std::unique_ptr<SharedBytes>> file = medium->open(place.path);
  if (!file.ok()) return of_medium(file.status());
  if (again) (*file)->forget();
  if (place.bytes == 0) return file;
  return std::unique_ptr<SharedBytes>(std::make_unique<PartOfFile>(std::move(*file), place));
}

/// Iterates over several pieces of memory in order.
class Gathered {
 public:
  explicit Gathered(std::span<const iovec> pieces) : pieces_(pieces) {}
  /// Up to `max` contiguous bytes; empty at the end.
  std::span<std::byte> next(uint64_t max) {
    while (index_ < pieces_.size() && at_ == pieces_[index_].iov_len) {
      ++index_;
      at_ = 0;
    }
    if (index_ == pieces_.size()) return {};
    const iovec& piece = pieces_[index_];
    const size_t bytes = std::min<size_t>(max, piece.iov_len - at_);
    std::byte* const begin = static_cast<std::byte*>(piece.iov_base) + at_;
    at_ += bytes;
    return {begin, bytes};
  }

 private:
  const std::span<const iovec> pieces_;
  size_t index_ = 0;
  size_t at_ = 0;
};

/// Reads again if the first read finds damage. If the second read finds none, the damage occurred
/// on the way, and the copy is intact. `read(true)` opens the copy again and reads from the medium
/// itself.
template <class Read>
Status read_twice(const Read& read) {
  Status first = read(false);
  return first.code() == StatusCode::kDataLoss ? read(true) : first;
}

/// The bytes of the header.
StatusOr<std::vector<std::byte>> read_head(SharedBytes* file, const SharedPlace& place) {
  const uint64_t size = file->size();
  if (size < kSectorBytes) {
    return damaged_copy(place, std::to_string(size) + " bytes are no object");
  }
  std::vector<std::byte> head(kSectorBytes);
  TERRACE_RETURN_IF_ERROR(read_whole(place, file, 0, head));
  TERRACE_ASSIGN_OR_RETURN(const uint64_t bytes, header_size_of(head));
  if (bytes < kSectorBytes || bytes > size) return damaged_copy(place, "ends inside its header");
  head.resize(bytes);
  const std::span<std::byte> rest = std::span(head).subspan(kSectorBytes);
  if (!rest.empty()) TERRACE_RETURN_IF_ERROR(read_whole(place, file, kSectorBytes, rest));
  return head;
}

StatusOr<SharedHeader> read_header(SharedBytes* file, const SharedPlace& place) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::byte> head, read_head(file, place));
  return check_shared_header(head, place, file->size());
}
}  // namespace

Status damaged_copy(const SharedPlace& place, const std::string& what) {
  const std::string at = place.bytes == 0 ? "" : " at " + std::to_string(place.offset);
  return error(StatusCode::kDataLoss, "shared object " + place.path + at + ": " + what);
}

Status of_medium(Status said) {
  if (said.code() != StatusCode::kFailedPrecondition) return said;
  return error(StatusCode::kUnavailable, said.message());
}

Status verify_units(const ObjectHeader& header, std::span<const iovec> data) {
  Gathered memory(data);
  const ObjectLayout layout(0, header);
  size_t index = 0;
  for (uint32_t s = 0; s < header.sections.size(); ++s) {
    uint64_t left = header.sections[s].bytes;
    for (uint32_t unit = 0; left > 0; ++unit) {
      uint64_t of_unit = std::min<uint64_t>(left, kCrcUnitBytes);
      left -= of_unit;
      uint32_t crc = unit_crc_seed(header.key, s, unit);
      while (of_unit > 0) {
        const std::span<const std::byte> run = memory.next(of_unit);
        if (run.empty()) return error(StatusCode::kDataLoss, "too few bytes");
        crc = crc32c(run, crc);
        of_unit -= run.size();
      }
      if (crc != header.unit_crcs[index++]) {
        return error(StatusCode::kDataLoss, "section " + std::to_string(s) + " unit " +
                                                std::to_string(unit) + ": checksum differs");
      }
    }
    for (uint64_t padding = layout.padding_end(s) - layout.section_end(s); padding > 0;) {
      const size_t skipped = memory.next(padding).size();
      if (skipped == 0) return error(StatusCode::kDataLoss, "too few bytes");
      padding -= skipped;
    }
  }
  return ok_status();
}

Status trash_copy(SharedMedium* medium, const SharedName& copy) {
  const std::string path = shared_path(copy);
  Status moved = medium->move(path, shared_aside_path(kSharedTrash, copy));
  return moved.code() == StatusCode::kResourceExhausted ? medium->remove(path) : moved;
}

ObjectHeader shared_header_of(const ObjectHeader& local, const SharedName& name) {
  ObjectHeader shared = local;
  shared.ns = NamespaceId{0};
  shared.generation = name.generation.number;
  shared.extents.clear();
  shared.optional_features = kFeatureNamespaceDigest;
  shared.optional_fields = text_of_digest(name.ns);
  add_shared_hints(&shared, hints_of(local));
  return shared;
}

StatusOr<SharedHeader> check_shared_header(std::span<const std::byte> head,
                                           const SharedPlace& place, uint64_t stored_bytes) {
  TERRACE_ASSIGN_OR_RETURN(const uint64_t bytes, header_size_of(head));
  if (bytes != head.size()) return damaged_copy(place, "its header has another size");
  TERRACE_ASSIGN_OR_RETURN(ObjectHeader header, decode_object_header(head));
  const SharedName& name = place.name;
  const bool named = (header.optional_features & kFeatureNamespaceDigest) != 0 &&
                     std::string_view(header.optional_fields).starts_with(text_of_digest(name.ns));
  if (header.key != name.key || header.generation != name.generation.number || !named) {
    return damaged_copy(place, "its header names key " + header.key.hex() + " generation " +
                                   std::to_string(header.generation) + ", or another namespace");
  }
  const bool empty_section =
      std::any_of(header.sections.begin(), header.sections.end(),
                  [](const SectionSpec& section) { return section.bytes == 0; });
  if (!header.extents.empty() || empty_section) {
    return damaged_copy(place, "its header has extents, or an empty section");
  }
  const ObjectLayout layout(bytes, header);
  if (header.sections.empty() || layout.logical_bytes() != name.generation.logical_bytes()) {
    return damaged_copy(place, std::to_string(layout.logical_bytes()) + " bytes in its header");
  }
  if (layout.stored_bytes() != stored_bytes) {
    return damaged_copy(place, std::to_string(stored_bytes) + " bytes instead of " +
                                   std::to_string(layout.stored_bytes()));
  }
  return SharedHeader{std::move(header), bytes};
}

StatusOr<SharedHeader> read_shared_header(SharedMedium* medium, const SharedPlace& place) {
  SharedHeader out;
  TERRACE_RETURN_IF_ERROR(read_twice([&](bool again) -> Status {
    TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedBytes> file,
                             open_copy(medium, place, again));
    TERRACE_ASSIGN_OR_RETURN(out, read_header(file.get(), place));
    return ok_status();
  }));
  return out;
}

StatusOr<ObjectHeader> read_unpublished_header(SharedMedium* medium, const std::string& path,
                                               NamespaceDigest* ns) {
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedBytes> file, medium->open(path));
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::byte> head, read_head(file.get(), {{}, path}));
  TERRACE_ASSIGN_OR_RETURN(ObjectHeader header, decode_object_header(head));
  ByteReader(header.optional_fields).raw(ns->digest.data(), ns->digest.size());
  return header;
}

Status SharedCheck::step(uint64_t bytes_max, uint64_t* bytes) {
  return read_twice([&](bool again) { return piece(bytes_max, again, bytes); });
}

/// After an error the next call opens the copy again.
Status SharedCheck::piece(uint64_t bytes_max, bool again, uint64_t* bytes) {
  if (file_ == nullptr) TERRACE_RETURN_IF_ERROR(open(again, bytes));
  Status read = over() ? ok_status() : read_units(bytes_max, bytes);
  if (!read.ok()) file_.reset();
  return read;
}

Status SharedCheck::open(bool again, uint64_t* bytes) {
  TERRACE_ASSIGN_OR_RETURN(std::unique_ptr<SharedBytes> file, open_copy(medium_, place_, again));
  TERRACE_ASSIGN_OR_RETURN(SharedHeader found, read_header(file.get(), place_));
  *bytes += found.bytes;
  if (!layout_ || found.header != header_.header) {  // the copy was replaced: start again
    section_ = 0;
    unit_ = 0;
  }
  layout_.emplace(found.bytes, found.header);
  header_ = std::move(found);
  file_ = std::move(file);
  return ok_status();
}

/// Reads the next units at once, including the padding between sections, and verifies them.
Status SharedCheck::read_units(uint64_t bytes_max, uint64_t* bytes) {
  const std::vector<SectionSpec>& sections = header_.header.sections;
  struct Unit {
    uint32_t section = 0;
    uint32_t unit = 0;
    uint64_t offset = 0;
    uint64_t bytes = 0;
  };
  std::vector<Unit> units;
  Unit next{section_, unit_, 0, 0};
  while (next.section < sections.size()) {
    const uint64_t before = uint64_t{next.unit} * kCrcUnitBytes;
    const uint64_t of_section = sections[next.section].bytes;
    next.offset = layout_->section_offset(next.section) + before;
    next.bytes = std::min<uint64_t>(kCrcUnitBytes, of_section - before);
    const bool fits = units.empty() || next.offset + next.bytes - units[0].offset <= bytes_max;
    if (!fits) break;
    units.push_back(next);
    if (++next.unit == units_of(of_section)) next = {next.section + 1, 0, 0, 0};
  }
  const uint64_t begin = units.front().offset;
  memory_.resize(units.back().offset + units.back().bytes - begin);
  TERRACE_RETURN_IF_ERROR(read_whole(place_, file_.get(), begin, memory_));
  *bytes += memory_.size();
  for (const Unit& each : units) {
    const auto read = std::span<const std::byte>(memory_).subspan(each.offset - begin, each.bytes);
    const uint32_t crc = unit_crc(header_.header.key, each.section, each.unit, read);
    if (crc == header_.header.unit_crcs[layout_->first_unit(each.section) + each.unit]) continue;
    return damaged_copy(place_, "section " + std::to_string(each.section) + " unit " +
                                    std::to_string(each.unit) + ": checksum differs");
  }
  section_ = next.section;
  unit_ = next.unit;
  return ok_status();
}
}  // namespace terrace
