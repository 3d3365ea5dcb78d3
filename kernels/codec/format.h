// The rules of the split format (docs/reference/formats-split.md): where the bytes of a tile are,
// and how one value becomes a code and a tail. The CPU and the CUDA kernel share them.
#pragma once
#include "kernels/codec/split.h"

#ifdef __CUDACC__
#define TERRACE_SPLIT_INLINE __host__ __device__ __forceinline__
#else
#define TERRACE_SPLIT_INLINE inline __attribute__((always_inline))
#endif

namespace terrace::split {

inline constexpr uint32_t kGroup = 16;  // values that share an exponent
inline constexpr uint32_t kGroupsAcross = kTileChannels / kGroup;
inline constexpr uint32_t kTileValues = kTileTokens * kTileChannels;
inline constexpr uint32_t kBitPlaneBytes = kTileChannels / 8;
inline constexpr uint32_t kCodeBits = 8, kTailBitsMax = 7;
inline constexpr uint32_t kLowBits = 3;  // of an f16's mantissa, beyond the 7 of a bfloat16
/// Escapes and tails of one token at most.
inline constexpr uint32_t kTokenRestMax = kTileChannels + kTailBitsMax * kBitPlaneBytes;

TERRACE_SPLIT_INLINE uint32_t least(uint32_t a, uint32_t b) {
  return a < b ? a : b;
}

TERRACE_SPLIT_INLINE uint32_t less_or_zero(uint32_t a, uint32_t b) {
  return a - least(a, b);
}

/// The number of ones in a word.
TERRACE_SPLIT_INLINE uint32_t ones_in(uint32_t bits) {
  return static_cast<uint32_t>(__builtin_popcount(bits));
}

/// One tile's place in its plane, and the layout of its parts.
struct Tile {
  uint32_t first_token, first_channel;
  uint32_t tokens, channels;
  uint32_t bits_min;  // hot bits of a token that is not marked
  uint32_t marked;    // these tokens have two more
  uint32_t low_bits;
  bool keys;

  TERRACE_SPLIT_INLINE uint32_t hot_bits(uint32_t token) const {
    return bits_min + 2 * (marked >> token & 1);
  }
  TERRACE_SPLIT_INLINE uint32_t exponent_bytes() const {
    return keys ? kTileChannels : kGroupsAcross * tokens;
  }
  TERRACE_SPLIT_INLINE uint32_t group_of(uint32_t token, uint32_t channel) const {
    return keys ? channel : kGroupsAcross * token + channel / kGroup;
  }
  TERRACE_SPLIT_INLINE uint32_t hot_bits_before(uint32_t token) const {
    return token * bits_min + 2 * ones_in(marked & ((1U << token) - 1));
  }
  /// Where the token's bit planes start in the tile's hot part, and in its cold part.
  TERRACE_SPLIT_INLINE uint32_t hot_at(uint32_t token) const {
    return exponent_bytes() + kBitPlaneBytes * hot_bits_before(token);
  }
  TERRACE_SPLIT_INLINE uint32_t cold_at(uint32_t token) const {
    return kBitPlaneBytes * (token * (kCodeBits + low_bits) - hot_bits_before(token));
  }
  TERRACE_SPLIT_INLINE uint32_t hot_bytes() const { return hot_at(tokens); }
  TERRACE_SPLIT_INLINE uint32_t escapes_at() const { return cold_at(tokens); }
};

/// The tile that starts at this token and channel. `mark` counts only if the plane has marks.
TERRACE_SPLIT_INLINE Tile tile_at(const SplitPlane& plane, uint32_t token, uint32_t channel,
                                  bool has_marks, uint32_t mark) {
  const uint32_t tokens = least(kTileTokens, plane.tokens - token);
  return {token,
          channel,
          tokens,
          least(kTileChannels, plane.heads * plane.head_size - channel),
          has_marks ? plane.bits - 1U : plane.bits,
          has_marks ? mark & ((1U << tokens) - 1) : 0,
          plane.f16 ? kLowBits : 0,
          plane.keys};
}

/// A kernel cannot call the functions of SplitPlane.
TERRACE_SPLIT_INLINE uint32_t tiles_down(const SplitPlane& plane) {
  return (plane.tokens + kTileTokens - 1) / kTileTokens;
}
TERRACE_SPLIT_INLINE uint32_t tiles_across(const SplitPlane& plane) {
  return (plane.heads * plane.head_size + kTileChannels - 1) / kTileChannels;
}

/// The size of the hot part of a plane without marks.
TERRACE_SPLIT_INLINE uint64_t unmarked_hot_bytes(const SplitPlane& plane) {
  const uint64_t tokens = plane.tokens;
  const uint64_t exponents =
      plane.keys ? uint64_t{tiles_down(plane)} * kTileChannels : tokens * kGroupsAcross;
  return (exponents + tokens * plane.bits * kBitPlaneBytes) * tiles_across(plane);
}

/// The number of a value. `channel` counts over all heads.
TERRACE_SPLIT_INLINE uint64_t value_at(const SplitPlane& plane, uint32_t token, uint32_t channel) {
  return uint64_t{token} * plane.token_stride +
         uint64_t{channel / plane.head_size} * plane.head_stride +
         uint64_t{channel % plane.head_size} * plane.channel_stride;
}

/// The bits of the significand that a code lacks: 1 to 7, or 8 for an escape.
TERRACE_SPLIT_INLINE uint32_t dropped_bits(uint32_t code) {
  const uint32_t magnitude_and_one = (code & 127) << 1 | 1;
#ifdef __CUDA_ARCH__
  return __clz(magnitude_and_one) - 23;
#else
  return static_cast<uint32_t>(__builtin_clz(magnitude_and_one)) - 23;
#endif
}
TERRACE_SPLIT_INLINE bool is_escape(uint32_t code) {
  return (code & 127) == 0;
}
TERRACE_SPLIT_INLINE uint32_t tail_bits(uint32_t code) {
  return least(dropped_bits(code), kTailBitsMax);
}

/// The exponent of a value that is no escape.
TERRACE_SPLIT_INLINE uint32_t exponent_of(uint32_t code, uint32_t shared) {
  return shared - least(shared, dropped_bits(code) - 1);
}

TERRACE_SPLIT_INLINE uint16_t value_of(const Tile& tile, uint32_t code, uint32_t exponent,
                                       uint32_t tail, uint32_t low) {
  const uint32_t magnitude = exponent << 7 | (code << dropped_bits(code) & 127) | tail;
  return static_cast<uint16_t>((code & 128) << 8 | (magnitude << tile.low_bits & 0x7fff) | low);
}
}  // namespace terrace::split
