#include "server/node/requests/delivery_iterator.h"

#include <algorithm>

#include "base/limits.h"

namespace terrace {

void DeliveryIterator::open(uint32_t item, const Item& opened) {
  items_[item].item = opened;
  items_[item].open = true;
  if (opened.layout != nullptr) sections_max_ = std::max(sections_max_, opened.sections);
}

bool DeliveryIterator::next(Piece* piece) {
  // After section 0 every item is open, so sections_max_ is final.
  for (; section_ == 0 || section_ < sections_max_; ++section_, item_ = 0) {
    for (; item_ < items_.size(); ++item_) {
      if (waits()) return false;
      const Item& item = items_[item_].item;
      if (item.layout == nullptr || section_ >= item.sections) continue;
      if (cut(item_, section_, piece)) return true;
    }
  }
  return false;
}

bool DeliveryIterator::next_ahead(Piece* piece) {
  for (; waits() && ahead_item_ < item_; ++ahead_item_, ahead_section_ = 1) {
    const Item& item = items_[ahead_item_].item;
    if (item.layout == nullptr || !item.may_go_ahead) continue;
    for (; ahead_section_ < item.sections; ++ahead_section_) {
      if (cut(ahead_item_, ahead_section_, piece)) return true;
    }
  }
  return false;
}

bool DeliveryIterator::cut(uint32_t index, uint32_t section, Piece* piece) {
  Entry& position = items_[index];
  const Item& item = position.item;
  const uint64_t begin = item.layout->logical_offset(section);
  const uint64_t end = section + 1 < item.sections ? item.layout->logical_offset(section + 1)
                                                   : item.layout->logical_bytes();
  const std::vector<ByteRange>& runs = item.map->runs();
  while (position.run < runs.size() && runs[position.run].end() <= position.at) ++position.run;
  if (position.run == runs.size()) return false;
  const uint64_t from = std::max({position.at, runs[position.run].offset, begin});
  if (from >= end) return false;

  const uint64_t first_unit = (from - begin) / kCrcUnitBytes;
  const uint64_t frame_end = begin + first_unit * kCrcUnitBytes + kFramePayloadBytesMax;
  const uint64_t to = std::min({runs[position.run].end(), end, frame_end});
  piece->targets.clear();
  uint64_t bytes = item.map->locate({from, to - from}, kFramesFragmentsMax, &piece->targets);
  if (from + bytes < to) {  // too many fragments: end on a unit if there is a whole one
    const uint64_t unit_end = (from + bytes - begin) / kCrcUnitBytes * kCrcUnitBytes + begin;
    if (unit_end > from && unit_end < from + bytes) {
      piece->targets.clear();
      bytes = item.map->locate({from, unit_end - from}, kFramesFragmentsMax, &piece->targets);
    }
  }
  piece->item = index;
  piece->section = section;
  piece->ahead = section != section_;
  piece->offset = from - begin;
  piece->object_offset = from;
  piece->bytes = static_cast<uint32_t>(bytes);
  position.at = from + bytes;
  return true;
}
}  // namespace terrace
