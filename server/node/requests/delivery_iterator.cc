#include "server/node/requests/delivery_iterator.h"

#include <algorithm>

#include "base/limits.h"

namespace terrace {
namespace {

uint64_t logical_end(const ObjectLayout& layout, uint32_t section) {
  return section + 1 < layout.sections() ? layout.logical_offset(section + 1)
                                         : layout.logical_bytes();
}

/// The logical offset at which the unit with the byte at `offset` of `section` begins.
uint64_t unit_begin(const ObjectLayout& layout, uint32_t section, uint64_t offset) {
  return offset - (offset - layout.logical_offset(section)) % kCrcUnitBytes;
}
}  // namespace

void DeliveryIterator::open(uint32_t item, const Item& opened) {
  items_[item].item = opened;
  items_[item].open = true;
  if (opened.layout != nullptr) sections_max_ = std::max(sections_max_, opened.sections);
}

bool DeliveryIterator::next(Piece* piece) {
  const bool by_object = order_ == DeliveryOrder::by_object;
  // After section 0 every item is open, so sections_max_ is final.
  for (; section_ == 0 || section_ < sections_max_; ++section_, item_ = 0) {
    for (; item_ < items_.size(); ++item_) {
      if (waits()) return false;
      const Item& item = items_[item_].item;
      if (item.layout == nullptr || section_ >= item.sections) continue;
      if (cut(item_, by_object ? item.sections : section_ + 1, piece)) return true;
    }
    if (by_object) break;
  }
  return false;
}

void DeliveryIterator::shorten(const Piece& last) {
  items_[last.item].at = last.object_offset;
  items_[last.item].item.piece_bytes_max = kFramePayloadBytesMax;
}

bool DeliveryIterator::next_ahead(Piece* piece) {
  for (; waits() && ahead_item_ < item_; ++ahead_item_, ahead_section_ = 1) {
    const Item& item = items_[ahead_item_].item;
    if (item.layout == nullptr || !item.may_go_ahead) continue;
    for (; ahead_section_ < item.sections; ++ahead_section_) {
      piece->ahead = cut(ahead_item_, ahead_section_ + 1, piece);
      if (piece->ahead) return true;
    }
  }
  return false;
}

/// Cuts the item's next piece from its sections before `sections_end`.
bool DeliveryIterator::cut(uint32_t index, uint32_t sections_end, Piece* piece) {
  Entry& position = items_[index];
  const ObjectLayout& layout = *position.item.layout;
  const FragmentMap& map = *position.item.map;
  const std::vector<ByteRange>& runs = map.runs();
  while (position.run < runs.size() && runs[position.run].end() <= position.at) ++position.run;
  if (position.run == runs.size()) return false;
  const uint64_t from = std::max(position.at, runs[position.run].offset);
  if (from >= logical_end(layout, sections_end - 1)) return false;
  while (logical_end(layout, position.section) <= from) ++position.section;

  const uint32_t first = position.section;
  const uint64_t frame_end = unit_begin(layout, first, from) + position.item.piece_bytes_max;
  const uint32_t last_max =
      std::min(sections_end, first + sections_max_of(position.item.piece_bytes_max)) - 1;
  uint32_t last = first;
  while (last < last_max && layout.joins_next(last) && logical_end(layout, last + 1) <= frame_end) {
    ++last;
  }
  const uint64_t wanted =
      std::min({runs[position.run].end(), logical_end(layout, last), frame_end});
  piece->targets.clear();
  uint64_t to = from + map.locate({from, wanted - from}, kFramesFragmentsMax, &piece->targets);
  if (to < wanted) {  // too many fragments: end on a unit if there is a whole one
    const uint64_t unit_end = unit_begin(layout, layout.section_at(to), to);
    if (unit_end > from && unit_end < to) {
      piece->targets.clear();
      to = from + map.locate({from, unit_end - from}, kFramesFragmentsMax, &piece->targets);
    }
  }
  while (layout.logical_offset(last) >= to) --last;
  piece->item = index;
  piece->section = first;
  piece->sections = last - first + 1;
  piece->ahead = false;
  piece->offset = from - layout.logical_offset(first);
  piece->units = layout.first_unit(last) + units_of(to - layout.logical_offset(last)) -
                 layout.first_unit(first) - piece->first_unit();
  piece->object_offset = from;
  piece->bytes = static_cast<uint32_t>(to - from);
  position.at = to;
  return true;
}
}  // namespace terrace
