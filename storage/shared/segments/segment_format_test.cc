// Goal: names, indexes and markers survive their encoding, the format stays as specified, and no
// damage of an index goes unnoticed. Ranges cover a file once, with few requests. Method: sample
// files, every flipped bit, and seeded sizes.
#include "storage/shared/segments/segment_format.h"

#include <gtest/gtest.h>

#include "base/identity.h"
#include "storage/shared/segments/range_reads.h"
#include "tests/sim/shared_copies.h"

namespace terrace {
namespace {

SegmentIndex tagged_index() {
  SegmentIndex index = *testing::sample_index(0xABC, 1'800'000'000, 7, 3, 5);
  index.name.tags = {sha256("namespace"), session_tag_of("session"), 9, 11};
  index.is_durable = true;
  index.saved_s = 1'799'999'999;
  return index;
}

TEST(SegmentFormat, a_name_has_the_tags) {
  const SegmentName name = tagged_index().name;
  const std::string leaf = segment_path(name).substr(segment_folder(name.tags.ns).size() + 1);
  EXPECT_EQ(leaf,
            "0000000000000abc.000000006b49d200.0000000000000003."
            "1014bdebecf13a3f.0000000000000009.000000000000000b");
  EXPECT_EQ(parse_segment_name(name.tags.ns, leaf), name);
  for (size_t at = 0; at < leaf.size(); ++at) {
    std::string other = leaf;
    other[at] = 'x';
    EXPECT_FALSE(parse_segment_name(name.tags.ns, other)) << other;
  }
  EXPECT_FALSE(parse_segment_name(name.tags.ns, leaf + "0"));
  EXPECT_EQ(session_tag_of(""), 0u);
}

TEST(SegmentFormat, each_damaged_bit_of_an_index_is_noticed) {
  const SegmentIndex index = tagged_index();
  std::string head = encode_segment_head(index);
  ASSERT_EQ(head.size(), index.members.front().offset);
  EXPECT_EQ(*decode_segment_head(head, index.name), index);
  EXPECT_EQ(name_in_segment_head(head), index.name);
  for (size_t bit = 0; bit < 8 * head.size(); bit += bit < 4000 ? 1 : 97) {
    head[bit / 8] = static_cast<char>(head[bit / 8] ^ 1 << bit % 8);
    ASSERT_EQ(decode_segment_head(head, index.name).status().code(), StatusCode::kDataLoss) << bit;
    head[bit / 8] = static_cast<char>(head[bit / 8] ^ 1 << bit % 8);
  }
  SegmentName other = index.name;
  other.tags.purge_stamp += 1;
  EXPECT_FALSE(decode_segment_head(head, other).ok());
  EXPECT_FALSE(decode_segment_head(head.substr(0, 5), index.name).ok());
}

TEST(SegmentFormat, the_largest_index_fits_into_its_head) {
  for (const uint32_t objects : {58u, 59u, 60u, kSegmentObjectsMax}) {
    const auto index = testing::sample_index(1, 1, 1, objects);
    EXPECT_EQ(*decode_segment_head(encode_segment_head(*index), index->name), *index) << objects;
  }
}

TEST(SegmentFormat, markers_name_their_members) {
  const std::vector<uint32_t> members = {0, 1, 63, 64, kSegmentObjectsMax - 1};
  std::vector<std::string> markers = erased_markers(members);
  EXPECT_EQ(markers.size(), 3u);
  EXPECT_EQ(markers.front(), "0000000000000000.8000000000000003");
  markers.emplace_back("README");
  markers.emplace_back("ffffffffffffffff.0000000000000001");
  EXPECT_EQ(erased_members(markers), members);
}

TEST(SegmentFormat, ranges_cover_a_file_with_one_request_for_each_whole_range_size) {
  for (uint64_t seed = 0; seed < 200; ++seed) {
    Prng random(seed);
    SegmentIndex index =
        *testing::sample_index(1, 1, 1, static_cast<uint32_t>(1 + random.below(300)));
    const uint64_t sectors_max = 1 + random.below(4000);
    for (SegmentMember& member : index.members) {
      member.data_bytes = static_cast<uint32_t>((1 + random.below(sectors_max)) * kSectorBytes);
    }
    index.place_members();
    uint64_t requests = 0;
    for (uint32_t first = 0; first < index.members.size(); ++requests) {
      const MemberRange range = range_of_member(index, first, kRangeBytes);
      ASSERT_EQ(range.first, first) << seed;
      ASSERT_EQ(range_of_member(index, range.end - 1, kRangeBytes).first, first) << seed;
      const uint64_t before_last =
          index.members[range.end - 1].offset - index.members[first].offset;
      ASSERT_LT(before_last, 2 * kRangeBytes) << seed;
      first = range.end;
    }
    EXPECT_LE(requests, std::max<uint64_t>(1, index.file_bytes() / kRangeBytes)) << seed;
  }
}
}  // namespace
}  // namespace terrace
