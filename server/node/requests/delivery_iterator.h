// Splits a fetch into data frames, layer by layer or object by object. No I/O, no clock.
#pragma once
#include <cstdint>
#include <span>
#include <vector>

#include "base/limits.h"
#include "base/region.h"
#include "proto/fragment_map.h"
#include "storage/format/object_format.h"

namespace terrace {

/// Consecutive bytes of one object that fit one read and one data frame.
struct Piece {
  uint32_t item = 0;
  uint32_t section = 0;        // the first one
  uint32_t sections = 0;       // that it has bytes of
  uint32_t units = 0;          // likewise
  uint64_t offset = 0;         // in the first section
  uint64_t object_offset = 0;  // in the object's logical bytes
  uint32_t bytes = 0;
  bool ahead = false;  // it came from next_ahead()
  std::vector<RemoteSpan> targets;
  uint32_t first_unit() const { return static_cast<uint32_t>(offset / kCrcUnitBytes); }
};

/// Of the pieces of one frame. A long frame has room left, because a section of more than
/// kFramePayloadBytesMax takes several deliveries.
constexpr uint32_t sections_max_of(uint64_t frame_bytes) {
  return frame_bytes > kFramePayloadBytesMax ? kDeliveriesPerLongFrameMax / 2
                                             : kDeliveriesPerFrameMax;
}

/// by_layer: section 0 of every item, then section 1, and so on. by_object: all of item 0, then of
/// item 1. That reads memory and devices in sequence, and a piece can have many small sections.
enum class DeliveryOrder : uint8_t { by_layer, by_object };

class DeliveryIterator {
 public:
  struct Item {
    const ObjectLayout* layout = nullptr;  // null: nothing is delivered of this item
    uint32_t sections = 0;
    const FragmentMap* map = nullptr;
    bool may_go_ahead = false;                         // its later sections cost no read
    uint64_t piece_bytes_max = kFramePayloadBytesMax;  // whole units
  };
  DeliveryIterator(size_t items, DeliveryOrder order) : items_(items), order_(order) {}
  /// The item is open, or nothing of it is delivered. Once for each item, in any order.
  void open(uint32_t item, const Item& opened);
  /// Returns the next piece. Pieces end on CRC units and have at most `piece_bytes_max`.
  /// A unit is split only if the request splits it or scatters it over more than
  /// kFramesFragmentsMax fragments. False at the end, or if it waits().
  bool next(Piece* piece);
  /// Takes back the last piece of next(). The item's further pieces fit a frame that is not long.
  void shorten(const Piece& last);
  DeliveryOrder order() const { return order_; }
  /// With a single item both orders are the same, so it may change at any time.
  void set_order(DeliveryOrder order) { order_ = order; }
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
    uint32_t section = 0;  // has the byte at `at`, or lies before it
    uint64_t at = 0;       // logical bytes before this offset are delivered
  };
  bool cut(uint32_t item, uint32_t sections_end, Piece* piece);
  std::vector<Entry> items_;
  DeliveryOrder order_;
  uint32_t sections_max_ = 0;
  uint32_t section_ = 0;
  uint32_t item_ = 0;
  uint32_t ahead_item_ = 0;
  uint32_t ahead_section_ = 1;
};
}  // namespace terrace
