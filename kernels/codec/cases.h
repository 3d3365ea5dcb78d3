// Seeded planes for the tests, the benchmark and the check on a GPU.
#pragma once
#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <vector>

#include "kernels/codec/format.h"

namespace terrace::split {

/// SplitMix64. The code of kernels/ may not include the generator of base/.
class Dice {
 public:
  explicit Dice(uint64_t seed) : state_(seed) {}
  uint32_t below(uint32_t limit) {
    state_ += 0x9E3779B97F4A7C15;
    uint64_t mixed = (state_ ^ state_ >> 30) * 0xBF58476D1CE4E5B9;
    mixed = (mixed ^ mixed >> 27) * 0x94D049BB133111EB;
    return static_cast<uint32_t>((mixed >> 32) * limit >> 32);
  }
  /// Nearly normal, with a deviation of 1.
  float normal() {
    uint32_t sum = 0;
    for (int i = 0; i < 3; ++i) sum += below(1 << 20);
    return static_cast<float>(sum) / (1 << 19) - 3;
  }

 private:
  uint64_t state_;
};

/// Rounds toward zero. An f16 must be below 65,536, and is zero if it would be subnormal.
inline uint16_t bits_of(float number, bool f16) {
  const auto bits = std::bit_cast<uint32_t>(number);
  if (!f16) return static_cast<uint16_t>(bits >> 16);
  constexpr uint32_t kBias = (127 - 15) << 10;
  const uint32_t magnitude = (bits & 0x7fffffff) >> 13;
  return static_cast<uint16_t>((bits >> 16 & 0x8000) |
                               (magnitude < kBias + 1024 ? 0 : magnitude - kBias));
}

/// Like real KV: normal values, with a scale and an offset for each channel.
inline void fill_like_kv(const SplitPlane& plane, Dice* dice, uint16_t* values) {
  for (uint32_t c = 0; c < plane.heads * plane.head_size; ++c) {
    const float scale = std::exp2(dice->normal() * (plane.keys ? 1.0F : 0.5F));
    const float offset = dice->normal() * (plane.keys ? 1.0F : 0.25F);
    for (uint32_t t = 0; t < plane.tokens; ++t) {
      values[value_at(plane, t, c)] = bits_of(scale * (offset + dice->normal()), plane.f16);
    }
  }
}

/// A plane with its values and marks. Each buffer has its exact size, for the sanitizer.
struct Case {
  static constexpr uint16_t kGap = 0xA5A5;  // what is between the values
  SplitPlane plane;
  std::vector<uint16_t> values{};
  std::vector<std::byte> mark_bytes{}, hot{}, cold{};

  explicit Case(const SplitPlane& of)
      : plane(of), values(value_at(of, of.tokens - 1, of.heads * of.head_size - 1) + 1, kGap) {}
  SplitMarks marks() const { return mark_bytes.empty() ? nullptr : mark_bytes.data(); }

  void encode(InstructionSet set) {
    hot = std::vector(hot_bytes_of(plane, marks()), std::byte{0xEE});
    std::vector room(cold_bytes_max(plane), std::byte{0xEE});
    const uint64_t size = encode_plane(plane, reinterpret_cast<const std::byte*>(values.data()),
                                       marks(), hot.data(), room.data(), set);
    cold = std::vector(room.data(), room.data() + size);
  }
  /// Decodes into `out`, which it fills with gaps.
  DecodeJob job(bool exact, std::vector<uint16_t>* out) const {
    out->assign(values.size(), kGap);
    return {plane,
            reinterpret_cast<std::byte*>(out->data()),
            hot.data(),
            marks(),
            exact ? cold.data() : nullptr,
            static_cast<uint32_t>(cold.size())};
  }
};

/// Any order of the three axes, with or without gaps.
inline SplitPlane random_plane(Dice* dice) {
  constexpr std::array<uint32_t, 8> kHeadSizes = {16, 32, 48, 64, 64, 80, 128, 192};
  SplitPlane plane;
  plane.tokens = dice->below(2) == 0 ? 16 * (1 + dice->below(2)) : 1 + dice->below(40);
  plane.heads = 1 + dice->below(4);
  plane.head_size = dice->below(4) == 0 ? 1 + dice->below(70) : kHeadSizes[dice->below(8)];
  plane.bits = static_cast<uint8_t>(3 + dice->below(4));
  plane.keys = dice->below(2) == 0;
  plane.f16 = dice->below(2) == 0;
  std::array<std::pair<uint32_t, uint32_t*>, 3> axes = {{{plane.tokens, &plane.token_stride},
                                                         {plane.heads, &plane.head_stride},
                                                         {plane.head_size, &plane.channel_stride}}};
  std::swap(axes[0], axes[dice->below(3)]);
  std::swap(axes[1], axes[1 + dice->below(2)]);
  uint32_t stride = dice->below(8) == 0 ? 2 : 1;
  for (const auto& [count, its_stride] : axes) {
    *its_stride = stride;
    stride = stride * count + dice->below(2) * dice->below(9);
  }
  return plane;
}

/// Its values are like KV, random bits, or mostly zero. It is not encoded yet.
inline Case random_case(uint64_t seed) {
  Dice dice(seed);
  Case made(random_plane(&dice));
  const SplitPlane& plane = made.plane;
  const uint32_t kind = dice.below(4);
  if (kind < 2) fill_like_kv(plane, &dice, made.values.data());
  for (uint32_t c = 0; kind >= 2 && c < plane.heads * plane.head_size; ++c) {
    for (uint32_t t = 0; t < plane.tokens; ++t) {
      const bool zero = kind == 3 && dice.below(16) != 0;
      made.values[value_at(plane, t, c)] = static_cast<uint16_t>(zero ? 0 : dice.below(65536));
    }
  }
  made.mark_bytes.resize(size_t{2} * plane.tiles() * dice.below(2));
  for (std::byte& byte : made.mark_bytes) byte = static_cast<std::byte>(dice.below(256));
  return made;
}

/// Its values take only the first half of Case::values. The seed chooses their largest exponent.
inline Case random_fp8_case(uint64_t seed) {
  Dice dice(seed);
  const uint32_t tokens = kGroup * (1 + dice.below(5)), size = kGroup * (1 + dice.below(5));
  SplitPlane plane{tokens, 1 + dice.below(3), size, 2 * size, 2 * size * tokens, 1};
  if (dice.below(4) == 0) {
    plane.token_stride = 1;
    plane.channel_stride = tokens;
  }
  plane.bits = static_cast<uint8_t>(5 + dice.below(2));
  plane.keys = dice.below(2) == 0;
  plane.fp8 = true;
  Case made(plane);
  const auto end = static_cast<uint32_t>(8 * (4 + seed % 13));
  for (uint32_t token = 0; token < tokens; ++token) {
    for (uint32_t channel = 0; channel < plane.heads * size; ++channel) {
      const uint32_t sign = dice.below(2) << 7;
      reinterpret_cast<uint8_t*>(made.values.data())[value_at(plane, token, channel)] =
          static_cast<uint8_t>(sign | dice.below(end));
    }
  }
  return made;
}
}  // namespace terrace::split
