// Goal: the parts of a chunk have the bytes that docs/reference/formats-split.md says, and no part
// that a node may hold makes a decoder leave its memory. python/tests/sdk/test_hot_cold.py has the
// real nodes.
#include "client/coded/chunk_codec.h"

#include <gtest/gtest.h>

#include "base/system/crc32c.h"
#include "base/system/prng.h"
#include "client/coded/planes.h"

namespace terrace {
namespace {

class ChunkCodecTest : public ::testing::Test {
 protected:
  static constexpr uint64_t kChunkBytes = 2 * 2 * 20 * 2 * 48 * 2;
  static Geometry geometry() { return {20, {{2, 48}, {2, 48, Dtype::f16}}, {}, {}}; }

  void encode(const Scores& scores) {
    Prng random(1);
    for (size_t i = 0; i < chunk_.size(); i += 2) {
      chunk_[i] = static_cast<std::byte>(random.next());
      chunk_[i + 1] = static_cast<std::byte>(0x3e + random.next() % 2);
    }
    std::vector<std::byte> parts(codec_.parts_bytes_max());
    const auto cold_bytes = static_cast<ptrdiff_t>(codec_.encode(chunk_, scores, parts));
    const auto cold = parts.begin() + static_cast<ptrdiff_t>(codec_.hot_bytes());
    hot_.assign(parts.begin(), cold);
    cold_.assign(cold, cold + cold_bytes);
  }
  /// Empty: the parts were refused.
  std::vector<std::byte> decode(std::span<const std::byte> hot, std::span<const std::byte> cold) {
    std::vector<std::byte> chunk(kChunkBytes);
    std::vector<DecodeJob> jobs;
    if (!codec_.add_jobs(
            hot, cold, [&chunk](uint64_t at) { return &chunk[at]; }, &jobs))
      return {};
    decode_planes(jobs);
    for (const DecodeJob& job : jobs) {
      if (job.damaged != 0) return {};
    }
    return chunk;
  }

  const ChunkCodec codec_{*planes_of(geometry()), kChunkBytes};
  const std::vector<float> by_head_ = {3, 1, 0, 2};
  std::vector<std::byte> chunk_ = std::vector<std::byte>(kChunkBytes), hot_, cold_;
};

TEST_F(ChunkCodecTest, the_bytes_of_stored_parts_do_not_change) {
  encode({});
  EXPECT_EQ(std::pair(crc32c(hot_), crc32c(cold_)), std::pair(399552633u, 1039251197u));
  EXPECT_EQ(decode(hot_, cold_), chunk_);
  encode({by_head_, 4, 1});
  EXPECT_EQ(std::pair(crc32c(hot_), crc32c(cold_)), std::pair(3643602262u, 3345008766u));
  EXPECT_EQ(decode(hot_, cold_), chunk_);
  Fingerprint model;
  model.geometry = geometry();
  EXPECT_EQ(digest_of(coded_fingerprint(model, codec_.planes())).hex().substr(0, 16),
            "b31e7b255474d66b");
  EXPECT_EQ(cold_key({}).hex().substr(0, 18), "636f6c647061727400");
}

TEST_F(ChunkCodecTest, refuses_marks_that_ask_for_more_bytes_than_the_part_has) {
  encode({by_head_, 4, 1});
  std::fill_n(hot_.begin() + 32, 32, std::byte{0xff});
  EXPECT_TRUE(decode(hot_, cold_).empty());
}

TEST_F(ChunkCodecTest, damaged_parts_are_refused_or_decoded_within_their_memory) {
  encode({by_head_, 4, 1});
  Prng random(2);
  size_t refused = 0;
  for (int round = 0; round < 400; ++round) {
    std::vector<std::byte> hot = hot_;
    const size_t cut = round % 4 == 0 ? random.next() % cold_.size() : 0;
    std::vector<std::byte> cold(cold_.begin(), cold_.end() - static_cast<ptrdiff_t>(cut));
    std::vector<std::byte>& part = round % 2 == 0 ? hot : cold;
    part[random.next() % (round % 3 == 0 ? part.size() : 64)] =
        static_cast<std::byte>(random.next());
    const bool is_refused = decode(hot, cold).empty();
    EXPECT_TRUE(is_refused || cut == 0) << round;
    refused += is_refused ? 1 : 0;
  }
  EXPECT_GT(refused, 200u);
}

TEST_F(ChunkCodecTest, planes_must_cover_the_chunk_once) {
  const auto refusal = [this](const std::function<void(CodedPlane*)>& change) {
    std::vector<CodedPlane> planes = codec_.planes();
    change(&planes[3]);
    return check_planes(planes, kChunkBytes).message();
  };
  EXPECT_EQ(refusal([](CodedPlane*) {}), "");
  EXPECT_TRUE(refusal([](CodedPlane* p) { p->tokens = 19; }).starts_with("the planes cover"));
  EXPECT_TRUE(refusal([](CodedPlane* p) { p->head_stride = 0; }).starts_with("plane 3 overlaps"));
  EXPECT_TRUE(refusal([](CodedPlane* p) { p->offset += 2; }).starts_with("plane 3 is empty, at"));
  EXPECT_TRUE(refusal([](CodedPlane* p) { p->heads = 0; }).starts_with("plane 3 is empty, at"));
  EXPECT_TRUE(
      refusal([](CodedPlane* p) { p->token_stride = ~0u; }).starts_with("plane 3 is empty"));
}
}  // namespace
}  // namespace terrace
