#include <algorithm>

#include "base/check.h"
#include "storage/format/object_format.h"

namespace terrace {

namespace {

/// `alignment` is a power of two.
uint64_t round_up(uint64_t offset, uint64_t alignment) {
  return (offset + alignment - 1) & -alignment;
}

/// Engines and GPU kernels read views in words of up to 16 bytes, so a section of whole words
/// begins at a word. Planes of one size need no padding for that.
uint64_t alignment_of(uint16_t version, uint64_t section_bytes) {
  constexpr uint64_t kWordBytes = 16;
  if (version == ObjectHeader::kVersionPadded) return kSectorBytes;
  return section_bytes % kWordBytes == 0 ? kWordBytes : section_bytes & -section_bytes;
}
}  // namespace

ObjectLayout::ObjectLayout(uint64_t header_bytes, const ObjectHeader& header)
    : stored_bytes_(header_bytes) {
  TERRACE_CHECK(header_bytes % kSectorBytes == 0);
  const std::vector<SectionSpec>& sections = header.sections;
  places_.reserve(sections.size());
  for (const SectionSpec& section : sections) {
    stored_bytes_ = round_up(stored_bytes_, alignment_of(header.version, section.bytes));
    places_.push_back({stored_bytes_, logical_bytes_, units_});
    stored_bytes_ += section.bytes;
    logical_bytes_ += section.bytes;
    units_ += units_of(section.bytes);
  }
  stored_bytes_ = round_up(stored_bytes_, kSectorBytes);
}

uint64_t ObjectLayout::data_bytes_of(const ObjectHeader& header) {
  uint64_t bytes = 0;
  for (const SectionSpec& section : header.sections) {
    bytes = round_up(bytes, alignment_of(header.version, section.bytes)) + section.bytes;
  }
  return round_up(bytes, kSectorBytes);
}

uint32_t ObjectLayout::section_at(uint64_t logical_offset) const {
  TERRACE_CHECK(logical_offset < logical_bytes_);
  // The last section that starts at or before the offset, because empty sections before it have the
  // same offset.
  const auto after = std::ranges::upper_bound(places_, logical_offset, {}, &Place::logical);
  return static_cast<uint32_t>(after - places_.begin()) - 1;
}

ObjectLayout::UnitRange ObjectLayout::units_in(uint64_t begin, uint64_t end) const {
  const auto after = std::ranges::upper_bound(places_, begin, {}, &Place::stored);
  auto section = static_cast<uint32_t>(after - places_.begin());
  if (section > 0 && section_end(section - 1) > begin) --section;
  UnitRange out{units_, 0};
  for (bool first = true; section < places_.size(); ++section, first = false) {
    const uint64_t offset = places_[section].stored;
    if (offset >= end) break;
    if (first) {
      const uint64_t skipped = begin > offset ? (begin - offset) / kCrcUnitBytes : 0;
      out.first = places_[section].first_unit + static_cast<uint32_t>(skipped);
    }
    const uint64_t bytes = std::min(section_end(section), end) - offset;
    out.count = places_[section].first_unit + units_of(bytes) - out.first;
  }
  return out;
}

ObjectLayout::UnitRange ObjectLayout::units_of_range(uint64_t offset, uint64_t bytes) const {
  if (bytes == 0 || bytes > logical_bytes_ || offset > logical_bytes_ - bytes) return {};
  const auto unit_at = [this](uint64_t at) {
    const Place& place = places_[section_at(at)];
    return place.first_unit + static_cast<uint32_t>((at - place.logical) / kCrcUnitBytes);
  };
  const uint32_t first = unit_at(offset);
  return {first, unit_at(offset + bytes - 1) + 1 - first};
}

uint32_t ObjectLayout::section_of_unit(uint32_t unit) const {
  const auto after = std::ranges::upper_bound(places_, unit, {}, &Place::first_unit);
  return static_cast<uint32_t>(after - places_.begin()) - 1;
}

std::string ObjectLayout::unit_name(uint32_t unit) const {
  const uint32_t section = section_of_unit(unit);
  return "section " + std::to_string(section) + " unit " +
         std::to_string(unit - first_unit(section));
}

ObjectLayout::StoredRange ObjectLayout::run_of_units(uint32_t section, uint32_t first,
                                                     uint32_t count) const {
  if (section >= places_.size() || count == 0) return {};
  const uint64_t begin = places_[section].stored + uint64_t{first} * kCrcUnitBytes;
  if (begin >= section_end(section)) return {};
  const uint64_t end_unit = uint64_t{places_[section].first_unit} + first + count;
  for (;; ++section) {
    const uint64_t units = end_unit - places_[section].first_unit;
    const uint64_t bytes = section_end(section) - places_[section].stored;
    if (units <= units_of(bytes)) {
      return {begin, places_[section].stored + std::min(units * kCrcUnitBytes, bytes) - begin};
    }
    if (!joins_next(section)) return {};
  }
}

std::vector<Extent> slice(std::span<const Extent> extents, uint64_t offset, uint64_t bytes) {
  TERRACE_CHECK(offset % kSectorBytes == 0 && bytes % kSectorBytes == 0);
  uint64_t skip = offset / kSectorBytes;
  uint64_t left = bytes / kSectorBytes;
  std::vector<Extent> out;
  for (const Extent& extent : extents) {
    if (left == 0) break;
    if (skip >= extent.blocks) {
      skip -= extent.blocks;
      continue;
    }
    const auto first = static_cast<uint32_t>(skip);
    const auto take = static_cast<uint32_t>(std::min<uint64_t>(extent.blocks - first, left));
    out.push_back({extent.block + first, take, extent.device});
    skip = 0;
    left -= take;
  }
  return out;
}
}  // namespace terrace
