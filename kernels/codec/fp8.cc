// The split codec for fp8 on a CPU. It looks up each value in a table, with any instruction set.
#include <algorithm>
#include <array>
#include <cstring>

#include "kernels/codec/fp8_format.h"

namespace terrace::split::fp8 {
namespace {

constexpr uint32_t kHalf = kGroup / 2;  // so many codes are whole bytes, and their tails fit a word

/// For the groups with one shared exponent.
struct GroupTable {
  struct alignas(4) Coded {
    uint8_t code, tail, tail_bits;
  };
  std::array<Coded, 256> of_value;
  std::array<Interval, 64> of_code;
};

template <uint32_t kBits>
const std::array<GroupTable, 16>& tables_by_exponent() {
  static const std::array<GroupTable, 16> tables = [] {
    std::array<GroupTable, 16> made{};
    for (uint32_t exponent = 0; exponent < made.size(); ++exponent) {
      const uint32_t shift = shift_of(exponent, kBits);
      for (uint32_t code = 0; code < 1U << kBits; ++code)
        made[exponent].of_code[code] = interval_of(code, shift, kBits);
      for (uint32_t value = 0; value < 256; ++value) {
        if ((value >> 3 & 15) > exponent) continue;
        const uint32_t code = code_of(value, shift, kBits);
        const Interval its = made[exponent].of_code[code];
        made[exponent].of_value[value] = {static_cast<uint8_t>(code),
                                          static_cast<uint8_t>(value - its.first), its.tail_bits};
      }
    }
    return made;
  }();
  return tables;
}

/// The 8 bytes at `at`, with zeros for those behind the part.
TERRACE_SPLIT_INLINE uint64_t word_at(std::span<const std::byte> part, uint64_t at) {
  uint64_t word = 0;
  if (at + sizeof word <= part.size()) {
    std::memcpy(&word, &part[at], sizeof word);
  } else if (at < part.size()) {
    std::memcpy(&word, &part[at], part.size() - at);
  }
  return word;
}

template <uint32_t kBits>
uint64_t encode_squares(const Squares squares, const uint8_t* values, uint8_t* hot, uint8_t* cold) {
  const auto& tables = tables_by_exponent<kBits>();
  uint64_t size = 0, tails = 0, tail_bits = 0;  // the last two: not yet a whole byte
  for (uint32_t square = 0; square < squares.count; ++square, hot += squares.hot_bytes) {
    const uint8_t* group = values + squares.first_value(square);
    uint64_t exponents = 0;
    for (size_t g = 0; g < kGroup; ++g, group += squares.group_stride) {
      uint64_t largest = 0;
      for (size_t i = 0; i < kGroup; ++i)
        largest = std::max<uint64_t>(largest, group[i * squares.value_stride] & 127U);
      exponents |= largest >> 3 << 4 * g;
      for (size_t half = 0; half < 2; ++half) {
        uint64_t codes = 0;
        for (size_t i = 0; i < kHalf; ++i) {
          const auto& its =
              tables[largest >> 3].of_value[group[(half * kHalf + i) * squares.value_stride]];
          codes |= uint64_t{its.code} << kBits * i;
          tails |= uint64_t{its.tail} << tail_bits;
          tail_bits += its.tail_bits;
        }
        std::memcpy(hot + kExponentBytes + (2 * g + half) * kBits, &codes, kBits);
        std::memcpy(cold + size, &tails, sizeof tails);
        size += tail_bits / 8;
        tails >>= tail_bits / 8 * 8;
        tail_bits %= 8;
      }
    }
    std::memcpy(hot, &exponents, kExponentBytes);
  }
  return size + (tail_bits + 7) / 8;
}

template <uint32_t kBits, bool kExact>
bool decode_squares(const DecodeJob& job) {
  const auto& tables = tables_by_exponent<kBits>();
  const Squares squares(job.plane);
  const std::span hot(job.hot, uint64_t{squares.count} * squares.hot_bytes);
  const std::span cold(job.cold, kExact ? job.cold_bytes : 0);
  uint64_t at = 0, bit = 0;  // in the hot part; in the cold part
  for (uint32_t square = 0; square < squares.count; ++square) {
    std::byte* const first = job.values + squares.first_value(square);
    const uint64_t exponents = word_at(hot, at);
    at += kExponentBytes;
    for (uint32_t half = 0; half < 2 * kGroup; ++half, at += kBits) {
      const auto& intervals = tables[exponents >> half / 2 * 4 & 15].of_code;
      std::byte* const values =
          first + half / 2 * squares.group_stride + half % 2 * (kHalf * squares.value_stride);
      const uint64_t codes = word_at(hot, at);
      uint64_t tails = word_at(cold, bit / 8) >> bit % 8;
      for (size_t i = 0; i < kHalf; ++i) {
        const Interval its = intervals[codes >> kBits * i & ((1U << kBits) - 1)];
        const uint64_t exact = its.first + (tails & ((1U << its.tail_bits) - 1));
        values[i * squares.value_stride] = static_cast<std::byte>(kExact ? exact : its.middle);
        tails >>= its.tail_bits;
        bit += its.tail_bits;
      }
    }
  }
  return !kExact || (bit + 7) / 8 == cold.size();
}
}  // namespace

uint64_t encode(const SplitPlane& plane, const uint8_t* values, uint8_t* hot, uint8_t* cold) {
  return (plane.bits == 5 ? encode_squares<5> : encode_squares<6>)(Squares(plane), values, hot,
                                                                   cold);
}

bool decode(const DecodeJob& job) {
  const bool five = job.plane.bits == 5;
  if (job.cold == nullptr) return (five ? decode_squares<5, false> : decode_squares<6, false>)(job);
  return (five ? decode_squares<5, true> : decode_squares<6, true>)(job);
}
}  // namespace terrace::split::fp8
