// Goal: each byte of a fetch is delivered once, in layer order except while an item is not open.
// Method: random objects that open at random moments.
#include "server/node/requests/delivery_iterator.h"

#include <gtest/gtest.h>

#include <deque>

#include "base/system/prng.h"

namespace terrace {
namespace {

struct FetchedObject {
  explicit FetchedObject(Prng* prng)
      : layout(4096, random_header(prng)),
        map(*FragmentMap::create({{0, RegionId{1}, 0, layout.logical_bytes()}})),
        may_go_ahead(prng->chance(70)) {}
  static ObjectHeader random_header(Prng* prng) {
    ObjectHeader header;
    header.sections.resize(1 + prng->below(5));
    for (SectionSpec& section : header.sections) {
      section.bytes = static_cast<uint32_t>(1 + prng->below(prng->chance(10) ? 3'000'000 : 20'000));
      if (prng->chance(50))
        section.bytes = (section.bytes / 4096 + 1) * 4096;  // no padding follows
    }
    return header;
  }
  ObjectLayout layout;
  FragmentMap map;
  bool may_go_ahead;
  uint64_t delivered = 0;
};

TEST(DeliveryIteratorTest, later_sections_go_ahead_only_while_an_item_is_not_open) {
  uint64_t pieces_ahead = 0;
  for (uint64_t seed = 0; seed < 300; ++seed) {
    Prng prng(seed);
    const size_t items = 1 + prng.below(12);
    DeliveryIterator pieces(items, DeliveryOrder::by_layer);
    std::deque<FetchedObject> open;
    uint32_t section = 0;
    Piece piece;
    while (open.size() < items) {
      const FetchedObject& added = open.emplace_back(&prng);
      pieces.open(static_cast<uint32_t>(open.size() - 1),
                  {&added.layout, added.layout.sections(), &added.map, added.may_go_ahead});
      while (pieces.next(&piece) || (prng.chance(70) && pieces.next_ahead(&piece))) {
        FetchedObject& object = open.at(piece.item);
        ASSERT_EQ(piece.object_offset, object.delivered) << "seed=" << seed;
        object.delivered += piece.bytes;
        ASSERT_EQ(pieces.over(piece.item), object.delivered == object.map.bytes());
        if (piece.ahead) {
          ASSERT_TRUE(object.may_go_ahead && open.size() < items) << "seed=" << seed;
          ++pieces_ahead;
        } else {
          ASSERT_LE(std::exchange(section, piece.section), piece.section) << "seed=" << seed;
        }
      }
    }
    for (const FetchedObject& object : open) ASSERT_EQ(object.delivered, object.map.bytes());
  }
  EXPECT_GT(pieces_ahead, 0U);
}

TEST(DeliveryIteratorTest, by_object_each_piece_is_one_read_of_the_next_bytes) {
  uint64_t pieces_over_sections = 0;
  for (uint64_t seed = 0; seed < 300; ++seed) {
    Prng prng(seed);
    DeliveryIterator pieces(3, DeliveryOrder::by_object);
    std::deque<FetchedObject> open;
    for (uint32_t i = 0; i < 3; ++i) {
      const FetchedObject& added = open.emplace_back(&prng);
      pieces.open(i, {&added.layout, added.layout.sections(), &added.map, added.may_go_ahead});
    }
    uint32_t item = 0;
    for (Piece piece; pieces.next(&piece); pieces_over_sections += piece.sections > 1) {
      ASSERT_LE(std::exchange(item, piece.item), piece.item) << "seed=" << seed;
      FetchedObject& object = open.at(item);
      ASSERT_EQ(piece.object_offset, object.delivered) << "seed=" << seed;
      object.delivered += piece.bytes;
      const auto read = object.layout.run_of_units(piece.section, piece.first_unit(), piece.units);
      ASSERT_EQ(read.offset, object.layout.section_offset(piece.section) + piece.offset);
      ASSERT_EQ(read.bytes, piece.bytes) << "seed=" << seed;
      ASSERT_LE(piece.bytes, kFramePayloadBytesMax);
    }
    for (const FetchedObject& object : open) ASSERT_EQ(object.delivered, object.map.bytes());
  }
  EXPECT_GT(pieces_over_sections, 0U);
}
}  // namespace
}  // namespace terrace
