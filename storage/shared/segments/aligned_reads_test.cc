#include "storage/shared/segments/aligned_reads.h"

#include <gtest/gtest.h>

#include <array>
#include <utility>
#include <vector>

namespace terrace {
namespace {

class AlignedReadsTest : public ::testing::Test {
 protected:
  static constexpr uint64_t kAlignment = 8;

  /// Each byte has its own piece, at its offset in `memory_`.
  SharedRequest read_of(uint64_t begin, uint64_t end, const char* name = "file") {
    SharedRequest request{SharedRequest::Kind::read, name, begin};
    for (uint64_t at = begin; at < end; ++at) request.into.push_back({&memory_.at(at), 1});
    return request;
  }

  std::vector<int64_t> offsets_in_memory(const SharedRequest& request) const {
    std::vector<int64_t> offsets;
    offsets.reserve(request.into.size());
    for (const iovec& piece : request.into) {
      offsets.push_back(static_cast<const char*>(piece.iov_base) - memory_.data());
    }
    return offsets;
  }

  std::array<char, 32> memory_{};
};

TEST_F(AlignedReadsTest, the_border_moves_to_the_nearest_multiple_and_each_byte_keeps_its_place) {
  for (const auto& [border, aligned] : {std::pair(10u, 8u), std::pair(13u, 16u)}) {
    SharedRequest first = read_of(3, border);
    SharedRequest second = read_of(border, 21);
    ASSERT_TRUE(align_border(&first, &second, kAlignment));
    EXPECT_EQ(first.offset, 3u);
    EXPECT_EQ(second.offset, aligned);
    EXPECT_EQ(offsets_in_memory(first), offsets_in_memory(read_of(3, aligned)));
    EXPECT_EQ(offsets_in_memory(second), offsets_in_memory(read_of(aligned, 21)));
  }
}

TEST_F(AlignedReadsTest, other_reads_stay_as_they_are) {
  const auto moves = [](SharedRequest first, SharedRequest second) {
    return align_border(&first, &second, kAlignment);
  };
  EXPECT_FALSE(moves(read_of(3, 10), read_of(11, 21)));
  EXPECT_FALSE(moves(read_of(3, 10), read_of(10, 21, "other")));
  EXPECT_FALSE(moves(read_of(3, 8), read_of(8, 21)));
  EXPECT_FALSE(moves(read_of(8, 10), read_of(10, 21)));
  EXPECT_FALSE(moves(read_of(3, 14), read_of(14, 16)));
}
}  // namespace
}  // namespace terrace
