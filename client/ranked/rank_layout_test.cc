// Goal: every budget and every choice of rows gets exactly the rows that a plain sort names, and a
// budget of whole bands needs whole parts only. Method: seeded random tables; the parts lie in
// memory, and the extents are copied as a node would.
#include "client/ranked/rank_layout.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <numeric>

#include "base/identity.h"
#include "base/system/prng.h"
#include "client/ranked.h"
#include "client/ranked/profile_format.h"

namespace terrace {
namespace {

struct SampleTable {
  SampleTable(TableShape of, uint64_t seed) : shape(of), rows(of.bytes()), scores(of.rows()) {
    Prng random(seed);
    random.fill(rows);
    // Few values, so that there are ties. Later heads are more important.
    for (size_t i = 0; i < scores.size(); ++i) {
      const size_t head = i / shape.tokens;
      scores[i] = static_cast<float>(random.below(50) + 5 * head) - 25;
    }
  }
  std::vector<uint32_t> order(uint32_t head) const {
    std::vector<uint32_t> tokens(shape.tokens);
    std::iota(tokens.begin(), tokens.end(), 0);
    const float* of = &scores[size_t{head} * shape.tokens];
    std::ranges::stable_sort(tokens, [of](uint32_t a, uint32_t b) { return of[a] > of[b]; });
    return tokens;
  }
  std::vector<std::byte> plain(std::span<const RowId> ids) const {
    std::vector<std::byte> out;
    for (const RowId id : ids) {
      const std::byte* row = &rows[(size_t{id.head} * shape.tokens + id.token) * shape.row_bytes];
      out.insert(out.end(), row, row + shape.row_bytes);
    }
    return out;
  }
  std::vector<std::byte> read(const RankLayout& layout, std::span<const RowRun> extents,
                              size_t count) const {
    std::vector<std::byte> out(count * shape.row_bytes);
    std::vector<std::vector<std::byte>> parts(layout.parts());
    for (const RowRun& extent : extents) {
      std::vector<std::byte>& part = parts.at(extent.part);
      if (part.empty()) {
        part.resize(layout.part_bytes(extent.part));
        layout.gather(extent.part, rows, part.data());
      }
      std::copy_n(&part.at(extent.part_offset), extent.bytes, &out.at(extent.offset));
    }
    return out;
  }
  TableShape shape;
  std::vector<std::byte> rows;
  std::vector<float> scores;
};

void check_random_reads(TableShape shape, uint64_t seed) {
  SCOPED_TRACE("seed " + std::to_string(seed));
  const SampleTable table(shape, seed);
  const auto layout = *RankLayout::parse((*RankLayout::make({shape, {}, table.scores}))->index());
  Prng random(seed + 1);
  std::vector<uint32_t> budget;
  std::vector<RowId> ids;
  for (uint32_t head = 0; head < shape.heads; ++head) {
    budget.push_back(static_cast<uint32_t>(random.below(shape.tokens + 1)));
    const std::vector<uint32_t> order = table.order(head);
    for (uint32_t rank = 0; rank < budget.back(); ++rank) ids.push_back({head, order[rank]});
  }
  std::vector<uint32_t> tokens(ids.size());
  EXPECT_TRUE(table.read(*layout, *layout->locate(budget, tokens), ids.size()) == table.plain(ids));
  EXPECT_TRUE(std::ranges::equal(tokens, ids, {}, {}, &RowId::token));
  for (size_t i = ids.size(); i > 1; --i) std::swap(ids[i - 1], ids[random.below(i)]);
  EXPECT_TRUE(table.read(*layout, *layout->locate(ids), ids.size()) == table.plain(ids));
}

TEST(RankLayoutTest, reads_equal_those_of_a_plain_sort) {
  for (uint32_t seed = 0; seed < 60; ++seed) {
    check_random_reads({1 + seed % 7, 1 + seed * 5, 1 + seed % 9}, seed);
  }
  check_random_reads({1, 65'537, 1}, 1);  // a token takes four bytes in the index
}

TEST(RankLayoutTest, a_band_is_cut_into_parts_of_whole_rows) {
  const TableShape shape{3, 1000, 30'000};
  const auto layout = *RankLayout::make({shape});
  ASSERT_EQ(layout->parts(), 3u);
  std::vector<uint32_t> tokens(1200);
  const auto extents = *layout->locate(std::vector<uint32_t>{0, 1000, 200}, tokens);
  ASSERT_EQ(extents.size(), 2u);
  EXPECT_EQ(extents[0].part_offset, 1000u * 30'000);
  EXPECT_EQ(extents[0].bytes, 118u * 30'000);
  EXPECT_EQ(extents[1].part, 1u);
  EXPECT_EQ(extents[1].offset, extents[0].bytes);
  EXPECT_EQ(extents[1].bytes, 1082u * 30'000);
}

TEST(RankLayoutTest, a_quarter_is_the_best_rows_of_all_heads_in_whole_parts) {
  SampleTable table({8, 512, 4}, 3);
  for (size_t i = 0; i < table.scores.size(); ++i) table.scores[i] += static_cast<float>(i) / 8192;
  const auto layout = *RankLayout::make({table.shape, {}, table.scores});
  const std::vector<uint32_t> budget = layout->budget(0.25);
  std::vector<float> sorted = table.scores;
  std::ranges::sort(sorted, std::greater());
  for (uint32_t head = 0; head < 8; ++head) {
    const auto scores = std::span(table.scores).subspan(size_t{head} * 512, 512);
    EXPECT_EQ(budget[head],
              std::ranges::count_if(scores, [&](float s) { return s > sorted[1024]; }));
  }
  std::vector<uint32_t> tokens(1024);
  EXPECT_EQ(layout->locate(budget, tokens)->back().part, 7u);
  EXPECT_GT(layout->importance(7), layout->importance(8));
  EXPECT_EQ(layout->budget(1), std::vector<uint32_t>(8, 512));
  EXPECT_EQ(layout->budget(std::nan("")), std::vector<uint32_t>(8, 0));
}

TEST(RankLayoutTest, another_order_has_other_keys_and_the_formats_do_not_change) {
  const std::vector<float> scores = {1, 3, 2};
  const std::vector<uint32_t> ends = {1};
  const auto layout = *RankLayout::make({{1, 3, 8}, {}, scores, ends});
  const auto other = *RankLayout::make({{1, 3, 8}, {}, std::vector<float>{3, 1, 2}, ends});
  EXPECT_NE(layout->part_key({}, 0), other->part_key({}, 0));
  using std::string_literals::operator""s;
  const std::string body =
      "\1\0\0\0\3\0\0\0\10\0\0\0\10\0\0\0\1\0\0\0\3\0\0\0\6\0\0\0\1\0\2\0\0\0"s;
  const std::string head =
      "TRANKED1" + std::string(reinterpret_cast<const char*>(sha256(body).digest.data()), 32);
  EXPECT_EQ(layout->index(), head + body);
  EXPECT_EQ(layout->part_key({}, 1), sha256(head + std::string(32, '\0') + "\1\0\0\0"s));
  EXPECT_EQ(encode_profile({1, 1, {7}, {2}, {1}}),
            "TPROFIL1\1\0\0\0\1\0\0\0\1\0\0\0\7\0\0\0\0\0\0\0\0\0\0\x40\0\0\x80\x3f"s);
}

TEST(RankLayoutTest, wrong_arguments_are_named) {
  const auto refuses = [](const Status& status, const std::string& words) {
    EXPECT_EQ(status.code(), StatusCode::kInvalidArgument) << words;
    EXPECT_NE(status.message().find(words), std::string::npos) << status.message();
  };
  const TableShape shape{1, 2, 1};
  refuses(RankLayout::make({{1, 0, 1}}).status(), "heads times tokens: 0");
  refuses(RankLayout::make({shape, {}, std::vector<float>{1}}).status(), "scores: 1");
  refuses(RankLayout::make({shape, {}, std::vector<float>{1, NAN}}).status(), "not a number");
  refuses(RankLayout::make({shape, {}, {}, std::vector<uint32_t>{2, 1}}).status(), "must rise");
  refuses(RankLayout::make({shape, {}, {}, std::vector<uint32_t>{3}}).status(), "up to 2");
  const auto layout = *RankLayout::make({shape});
  refuses(layout->locate(std::vector<uint32_t>{3}, {}).status(), "a head has 2");
  refuses(layout->locate(std::vector<uint32_t>{1}, {}).status(), "tokens: 0");
  refuses(layout->locate(std::vector<RowId>{{0, 2}}).status(), "has 2 tokens");
  refuses(layout->locate(std::vector<RowId>{{0, 1}, {0, 1}}).status(), "twice");
}

TEST(RankLayoutTest, page_bounds_are_the_extremes_of_each_channel) {
  const std::vector<float> keys = {1, -2, -3, -1, 5, 0, 7, 8, 6, 9, -4, -5};  // two heads
  std::vector<float> bounds(16);
  const auto into = std::as_writable_bytes(std::span(bounds));
  ASSERT_TRUE(page_bounds({2, 3, 8}, Dtype::f32, std::as_bytes(std::span(keys)), 2, into).ok());
  EXPECT_EQ(bounds, (std::vector<float>{-3, -2, 1, -1, 5, 0, 5, 0, 6, 8, 7, 9, -4, -5, -4, -5}));
  EXPECT_FALSE(page_bounds({2, 3, 8}, Dtype::f32, std::as_bytes(std::span(keys)), 3, into).ok());
  EXPECT_FALSE(page_bounds({2, 3, 8}, Dtype::int8, std::as_bytes(std::span(keys)), 2, into).ok());
}
}  // namespace
}  // namespace terrace
