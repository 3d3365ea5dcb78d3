// The rules of the split format for fp8 e4m3 (docs/reference/formats-split.md). The CPU and the
// CUDA kernel share them. A magnitude counts steps of 2^-9, the smallest positive value.
#pragma once
#include "kernels/codec/format.h"

namespace terrace::split::fp8 {

inline constexpr uint32_t kExponentBytes = kGroup / 2;  // of a square

TERRACE_SPLIT_INLINE uint32_t bit_width(uint32_t number) {
#ifdef __CUDA_ARCH__
  return 32 - __clz(number);
#else
  return number == 0 ? 0 : 32 - static_cast<uint32_t>(__builtin_clz(number));
#endif
}

/// Of a value without its sign.
TERRACE_SPLIT_INLINE uint32_t magnitude_of(uint32_t value) {
  return value < 8 ? value : (8 | (value & 7)) << ((value >> 3) - 1);
}

/// The largest value that has at most this magnitude.
TERRACE_SPLIT_INLINE uint32_t value_up_to(uint32_t magnitude) {
  const uint32_t spacing = less_or_zero(bit_width(magnitude), 4);
  return (spacing << 3) + (magnitude >> spacing);
}

/// The low bits of a magnitude that a code of `bits` lacks.
TERRACE_SPLIT_INLINE uint32_t shift_of(uint32_t shared_exponent, uint32_t bits) {
  return less_or_zero(shared_exponent + 4, bits);
}

TERRACE_SPLIT_INLINE uint32_t code_of(uint32_t value, uint32_t shift, uint32_t bits) {
  return value >> 7 << (bits - 1) | magnitude_of(value & 127) >> shift;
}

/// The values that have one code. The tail counts from `first`.
struct alignas(4) Interval {
  uint8_t first, middle, tail_bits;
};

TERRACE_SPLIT_INLINE Interval interval_of(uint32_t code, uint32_t shift, uint32_t bits) {
  const uint32_t sign = code >> (bits - 1) << 7, step = 1U << shift;
  const uint32_t low = (code & ((1U << (bits - 1)) - 1)) << shift, first = value_up_to(low);
  return {static_cast<uint8_t>(sign | first),
          static_cast<uint8_t>(sign | value_up_to(low + step / 2)),
          static_cast<uint8_t>(bit_width(value_up_to(low + step - 1) - first))};
}

/// A plane as squares of 16 tokens and 16 channels, each with 16 groups.
struct Squares {
  TERRACE_SPLIT_INLINE explicit Squares(const SplitPlane& of)
      : plane(of),
        across(of.heads * of.head_size / kGroup),
        count(of.tokens / kGroup * across),
        group_bytes(2U * of.bits),
        hot_bytes(kExponentBytes + kGroup * group_bytes),
        group_stride(of.keys ? of.channel_stride : of.token_stride),
        value_stride(of.keys ? of.token_stride : of.channel_stride) {}

  /// The number of the square's first value.
  TERRACE_SPLIT_INLINE uint64_t first_value(uint32_t square) const {
    return value_at(plane, square / across * kGroup, square % across * kGroup);
  }

  SplitPlane plane;
  uint32_t across, count;
  uint32_t group_bytes, hot_bytes;  // of the codes of a group; of a square
  uint64_t group_stride, value_stride;
};

#ifndef __CUDACC__
/// As encode_plane().
uint64_t encode(const SplitPlane& plane, const uint8_t* values, uint8_t* hot, uint8_t* cold);
/// False: the cold part is damaged.
bool decode(const DecodeJob& job);
#endif
}  // namespace terrace::split::fp8
