// Goal: both parts of an fp8 plane give back every bit, the hot part alone stays within its error,
// and the bytes are those of docs/reference/formats-split.md. Method: seeded planes through all
// decoders, also that of the CUDA kernel, against the values in floating point.
#include <gtest/gtest.h>

#include <cmath>

#include "kernels/codec/all_decoders.h"
#include "kernels/codec/cases.h"

namespace terrace::split {
namespace {

double number_of(uint8_t value) {
  const int exponent = value >> 3 & 15;
  const double size = std::ldexp((exponent > 0 ? 8 : 0) + (value & 7), std::max(exponent, 1) - 10);
  return value >= 128 ? -size : size;
}

uint8_t byte_at(const std::vector<uint16_t>& values, uint64_t at) {
  return reinterpret_cast<const uint8_t*>(values.data())[at];
}

/// The largest error of the hot part, in halves of the step that its bits allow.
double largest_error(const Case& made, const std::vector<uint16_t>& got) {
  const SplitPlane& plane = made.plane;
  double largest = 0;
  for (uint32_t t = 0; t < plane.tokens; ++t) {
    for (uint32_t c = 0; c < plane.heads * plane.head_size; ++c) {
      int exponent = 0;
      for (uint32_t i = 0; i < kGroup; ++i) {
        const uint64_t at = plane.keys ? value_at(plane, t - t % kGroup + i, c)
                                       : value_at(plane, t, c - c % kGroup + i);
        exponent = std::max(exponent, byte_at(made.values, at) >> 3 & 15);
      }
      const uint64_t at = value_at(plane, t, c);
      const double error = number_of(byte_at(got, at)) - number_of(byte_at(made.values, at));
      largest = std::max(largest, std::abs(error) / std::ldexp(1, exponent - 7 + 1 - plane.bits));
    }
  }
  return largest;
}

TEST(Fp8Split, all_decoders_give_back_every_bit_and_notice_a_wrong_size) {
  for (uint64_t seed = 0; seed < 64; ++seed) {
    Case made = random_fp8_case(seed);
    made.encode(InstructionSet::scalar);
    for (const NamedDecoder& decoder : all_decoders()) {
      SCOPED_TRACE(std::string(decoder.name) + ", seed " + std::to_string(seed));
      std::vector<uint16_t> got;
      const auto damaged = [&](const Case& of, bool exact) {
        DecodeJob job = of.job(exact, &got);
        decoder.decode(&job);
        return job.damaged == 1;
      };
      ASSERT_FALSE(damaged(made, true));
      ASSERT_EQ(got, made.values);
      ASSERT_FALSE(damaged(made, false));
      EXPECT_LE(largest_error(made, got), 1);
      for (const size_t size : {made.cold.size() - 1, made.cold.size() + 1}) {
        Case other = made;
        other.cold.resize(size);
        EXPECT_TRUE(damaged(other, true));
      }
    }
  }
}

TEST(Fp8Split, has_the_bytes_of_the_manual) {
  const SplitPlane plane{16, 1, 16, 16, 16, 1, 5, false, false, true};
  std::array<uint8_t, 256> values{0x39, 0xc5, 0x2b, 0x01};  // 1.125, -3.25, 0.344, 0.002
  std::vector<uint8_t> hot(hot_bytes_of(plane, nullptr)), cold(cold_bytes_max(plane));
  cold.resize(fp8::encode(plane, values.data(), hot.data(), cold.data()));
  std::vector<uint8_t> expected = {0x08, 0, 0, 0, 0, 0, 0, 0, 0xa4, 0x07};
  expected.resize(8 + 16 * 10);
  EXPECT_EQ(hot, expected);
  expected = {0x17};
  expected.resize((1 + 3 + 13 * 6 + 7) / 8);
  EXPECT_EQ(cold, expected);
}
}  // namespace
}  // namespace terrace::split
