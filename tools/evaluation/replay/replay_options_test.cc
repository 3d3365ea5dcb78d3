// Goal: schedules keep the gaps between requests, and geometry options are read correctly. Method:
// cases written by hand.
#include <gtest/gtest.h>

#include <cmath>

#include "tools/evaluation/replay/geometry_option.h"
#include "tools/evaluation/replay/schedule.h"

namespace terrace {
namespace {

TEST(Schedule, keeps_the_gaps_and_never_goes_back) {
  std::vector<TraceRequest> requests(4);
  requests[0].time = seconds(100);
  requests[1].time = seconds(110);
  requests[2].time = seconds(105);
  requests[3].time = seconds(120);
  EXPECT_EQ(arrivals_of(requests, 2.0),
            (std::vector<Nanos>{seconds(0), seconds(5), seconds(5), seconds(10)}));
  EXPECT_TRUE(arrivals_of({}, 1.0).empty());
}

TEST(GeometryOption, reads_presets_and_fields) {
  StatusOr<Geometry> small = parse_geometry("");
  ASSERT_TRUE(small.ok());
  EXPECT_EQ(total_bytes(sections_of(*small, small->tokens_per_chunk)), 32 * kKiB);
  StatusOr<Geometry> llama = parse_geometry("llama-8b,tokens=256");
  ASSERT_TRUE(llama.ok());
  EXPECT_EQ(total_bytes(sections_of(*llama, 256)), 32 * kMiB);
  StatusOr<Geometry> scaled = scale_geometry(*llama, 0.01);
  ASSERT_TRUE(scaled.ok());
  EXPECT_EQ(scaled->tokens_per_chunk, 3u);
  EXPECT_EQ(describe(*small), "4 layers x 2 heads x 32 x bf16, 32 tokens: 32 KiB");
  StatusOr<Geometry> wide = parse_geometry("head_dim=192,v_head_dim=128");
  ASSERT_TRUE(wide.ok());
  EXPECT_EQ(describe(*wide), "4 layers x 2 heads x 192 (K) and 128 (V) x bf16, 32 tokens: 160 KiB");
  StatusOr<Geometry> joined = parse_geometry("planes=joined");
  ASSERT_TRUE(joined.ok());
  EXPECT_EQ(sections_of(*joined, 32).size(), 4u);
  for (const char* text : {"huge", "layers=0", "layers=9999", "dtype=f17", "heads=2", "planes=2",
                           "tokens=", "tokens=1x", "llama-8b,tokens=1048576"}) {
    EXPECT_EQ(parse_geometry(text).status().code(), StatusCode::kInvalidArgument) << text;
  }
  EXPECT_FALSE(scale_geometry(*small, 0).ok());
  EXPECT_FALSE(scale_geometry(*small, std::nan("")).ok());
}
}  // namespace
}  // namespace terrace
