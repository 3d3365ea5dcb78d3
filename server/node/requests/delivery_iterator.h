// Splits a fetch into data frames, layer by layer over all items. No I/O, no clock.
#pragma once
#include <cstdint>
#include <span>
#include <vector>

#include "base/region.h"
#include "proto/fragment_map.h"
#include "storage/format/object_format.h"

namespace terrace {

/// A part of one section that fits one data frame.
struct Piece {
  uint32_t item = 0;
  uint32_t section = 0;
  uint64_t offset = 0;         // in the section
  uint64_t object_offset = 0;  // in the object's logical bytes
  uint32_t bytes = 0;
  bool ahead = false;  // it came from next_ahead()
  std::vector<RemoteSpan> targets;
};

class DeliveryIterator {
 public:
  struct Item {
    const ObjectLayout* layout = nullptr;  // null: nothing is delivered of this item
    uint32_t sections = 0;
    const FragmentMap* map = nullptr;
    bool may_go_ahead = false;  // its later sections cost no read
  };
  explicit DeliveryIterator(size_t items) : items_(items) {}
  /// The item is open, or nothing of it is delivered. Once for each item, in any order.
  void open(uint32_t item, const Item& opened);
  /// Returns the next piece: section 0 of every item, then section 1, and so on. Pieces end on CRC
  /// units and have at most kFramePayloadBytesMax bytes. A unit is split only if the request splits
  /// it or scatters it over more than kFramesFragmentsMax fragments. False at the end, or if it
  /// waits().
  bool next(Piece* piece);
  /// While it waits(): returns a piece of a later section of an earlier item that may go ahead,
  /// item by item. next() then skips it. False: there is none.
  bool next_ahead(Piece* piece);
  /// The next piece belongs to an item that is not open yet.
  bool waits() const { return item_ < items_.size() && !items_[item_].open; }
  /// next() has returned all bytes of `item`.
  bool over(uint32_t item) const {
    const Entry& entry = items_[item];
    return entry.item.layout != nullptr && !entry.item.map->runs().empty() &&
           entry.at >= entry.item.map->runs().back().end();
  }
  /// Skips the rest of `item`.
  void drop(uint32_t item) { items_[item].item.layout = nullptr; }

 private:
  struct Entry {
    Item item;
    bool open = false;
    size_t run = 0;
    uint64_t at = 0;  // logical bytes before this offset are delivered
  };
  bool cut(uint32_t item, uint32_t section, Piece* piece);
  std::vector<Entry> items_;
  uint32_t sections_max_ = 0;
  uint32_t section_ = 0;
  uint32_t item_ = 0;
  uint32_t ahead_item_ = 0;
  uint32_t ahead_section_ = 1;
};
}  // namespace terrace
