// Goal: no index of a ranked table and no profile crashes its parser, or makes a fetch leave its
// parts or its memory. Method: accepted indexes locate all rows, and accepted profiles must encode
// to the same bytes.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>

#include "base/check.h"
#include "client/ranked/profile_format.h"
#include "client/ranked/rank_layout.h"

namespace terrace {
namespace {

void try_layout(const RankLayout& layout) {
  const TableShape& shape = layout.shape();
  if (shape.rows() > 100'000) return;  // an index without an order is short for any size
  std::vector<uint32_t> tokens(shape.rows());
  const auto extents = layout.locate(layout.budget(1), tokens);
  TERRACE_CHECK(extents.ok());
  uint64_t bytes = 0;
  for (const RowRun& extent : *extents) {
    TERRACE_CHECK(extent.part_offset + extent.bytes <= layout.part_bytes(extent.part));
    TERRACE_CHECK(extent.offset + extent.bytes <= shape.bytes());
    bytes += extent.bytes;
  }
  TERRACE_CHECK(bytes == shape.bytes() && std::ranges::max(tokens) == shape.tokens - 1);
  TERRACE_CHECK(layout.locate(std::vector<RowId>{{shape.heads - 1, shape.tokens - 1}}).ok());
}
}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  const std::string bytes(reinterpret_cast<const char*>(data), size);
  if (const auto layout = RankLayout::parse(bytes); layout.ok()) try_layout(**layout);
  const StatusOr<Profile> profile = parse_profile(bytes);
  TERRACE_CHECK(!profile.ok() || encode_profile(*profile) == bytes);
  return 0;
}

extern "C" size_t TerraceFuzzSeed(size_t i, uint8_t* out, size_t out_max) {
  if (i >= 3) return 0;
  const std::vector<float> scores = {1, 3, 2, 6, 5, 4};
  const std::vector<uint32_t> ends = {1, 2};
  const TableContents table{{2, 3, 8}, {}, std::span(scores).first(i == 1 ? 6 : 0), ends};
  const std::string bytes =
      i == 0 ? encode_profile({2, 3, {7, 8}, scores, scores}) : (*RankLayout::make(table))->index();
  TERRACE_CHECK(bytes.size() <= out_max);
  std::copy(bytes.begin(), bytes.end(), out);
  return bytes.size();
}
}  // namespace terrace
