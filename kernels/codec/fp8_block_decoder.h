// The decoder of one team of CUDA threads for a plane of fp8. The rules of block_decoder.h hold.
#pragma once
#include "kernels/codec/block_memory.h"
#include "kernels/codec/fp8_format.h"

namespace terrace::split::fp8 {

/// interval_of() for each shift and each code of 5 and 6 bits, in shared memory. From its lowest
/// byte on, an entry has `tail_bits`, `first`, `middle` and the mask of the tail.
class IntervalTable {
 public:
  /// Each thread of one team calls it, for the codes whose magnitude is its number.
  TERRACE_SPLIT_INLINE void fill(uint32_t thread) {
    constexpr uint32_t kSigns = 0x808000;
    TERRACE_SPLIT_UNROLL
    for (uint32_t shift = 0; shift < kShifts; ++shift) {
      const Interval its = interval_of(thread, shift, 6);
      const uint32_t entry = its.tail_bits | uint32_t{its.first} << 8 | uint32_t{its.middle} << 16 |
                             ((1U << its.tail_bits) - 1) << 24;
      six_[shift][thread] = entry;
      six_[shift][thread + 32] = entry | kSigns;
      if (thread >= 16) continue;
      five_[shift][thread] = entry;
      five_[shift][thread + 16] = entry | kSigns;
    }
  }
  /// By code.
  TERRACE_SPLIT_INLINE const uint32_t* entries(uint32_t shared_exponent, uint32_t bits) const {
    const uint32_t shift = shift_of(shared_exponent, bits);
    return bits == 5 ? five_[shift] : six_[shift];
  }

 private:
  static_assert(kSplitThreads == 32);
  static constexpr uint32_t kShifts = 15;
  uint32_t five_[kShifts][32], six_[kShifts][64];
};

/// Decodes two squares at a time, and each thread one group.
template <class Threads, bool kExact, uint32_t kBits>
class BlockDecoder {
 public:
  TERRACE_SPLIT_INLINE BlockDecoder(const Threads& threads, const IntervalTable& table,
                                    TeamMemory* memory, const DecodeJob& job)
      : threads_(threads),
        table_(table),
        sums_(memory->sums),
        values_(reinterpret_cast<uint8_t*>(job.values)),
        squares_(job.plane),
        parts_{{&memory->hot, job.hot, squares_.count * squares_.hot_bytes},
               {&memory->cold, job.cold, kExact ? job.cold_bytes : 0}} {}

  /// False: the cold part is damaged.
  TERRACE_SPLIT_INLINE bool run() {
    constexpr uint32_t kAtOnce = kSplitThreads / kGroup;
    uint32_t bit = 0;  // of the cold part's next byte
    for (uint32_t first = 0; first < squares_.count; first += kAtOnce) {
      const uint32_t count = least(kAtOnce, squares_.count - first), busy = count * kGroup;
      parts_.stage(threads_, count * squares_.hot_bytes, 0);
      if constexpr (kExact) {
        typename Threads::template Own<Group> groups;
        const uint32_t end = bit + sums_.add(threads_, [&](uint32_t thread) {
          groups[thread] = entries_of(thread);
          return thread < busy ? tail_bits_of(groups[thread], 0, kGroup) : 0;
        });
        if (!parts_.stage(threads_, 0, (end + 7) / 8)) return false;
        threads_.each([&](uint32_t thread) {
          if (thread < busy)
            store(first, thread, values_of(groups[thread], bit + sums_.before(thread)));
        });
        parts_.cold.skip(end / 8);
        bit = end % 8;
      } else {
        threads_.each([&](uint32_t thread) {
          if (thread < busy) store(first, thread, values_of(entries_of(thread), 0));
        });
      }
      parts_.hot.skip(count * squares_.hot_bytes);
    }
    return parts_.cold.left() == (bit + 7) / 8;
  }

 private:
  /// One word for each value of a group.
  struct Group {
    uint32_t words[kGroup] = {};
  };

  TERRACE_SPLIT_INLINE Group entries_of(uint32_t thread) const {
    const uint32_t square = thread / kGroup * squares_.hot_bytes, group = thread % kGroup;
    const uint32_t* const by_code =
        table_.entries(parts_.hot.bits_at(square, 4 * group).word() & 15, kBits);
    const BitReader codes = parts_.hot.bits_at(square + kExponentBytes, group * kGroup * kBits);
    Group entries;
    TERRACE_SPLIT_UNROLL
    for (uint32_t i = 0; i < kGroup; ++i) {
      const uint32_t word = i * kBits / 32, bit = i * kBits % 32;
      uint32_t code = codes.word(word) >> bit;
      if (bit + kBits > 32) code |= codes.word(word + 1) << (32 - bit);
      entries.words[i] = by_code[code % (1U << kBits)];
    }
    return entries;
  }

  static TERRACE_SPLIT_INLINE uint32_t tail_bits_of(const Group& entries, uint32_t first,
                                                    uint32_t count) {
    uint32_t sum = 0;
    TERRACE_SPLIT_UNROLL
    for (uint32_t i = 0; i < count; ++i) sum += entries.words[first + i];
    return sum & 255;
  }

  /// Each value is the lowest byte of its word. The group's tails begin at `bit`.
  TERRACE_SPLIT_INLINE Group values_of(const Group& entries, uint32_t bit) const {
    BitReader tails = parts_.cold.bits_at(0, bit);
    Group values;
    TERRACE_SPLIT_UNROLL
    for (uint32_t first = 0; first < kGroup; first += 4) {
      uint32_t four_tails = kExact ? tails.word() : 0;
      tails.bit += tail_bits_of(entries, first, 4);
      TERRACE_SPLIT_UNROLL
      for (uint32_t i = first; i < first + 4; ++i) {
        const uint32_t entry = entries.words[i];
        values.words[i] = kExact ? (entry >> 8) + (four_tails & entry >> 24) : entry >> 16;
        four_tails >>= entry & 31;
      }
    }
    return values;
  }

  TERRACE_SPLIT_INLINE void store(uint32_t first, uint32_t thread, const Group& values) const {
    uint8_t* const to = values_ + squares_.first_value(first + thread / kGroup) +
                        thread % kGroup * squares_.group_stride;
    if (squares_.value_stride == 1 && is_vector_aligned(to)) {
      const auto two = [&](uint32_t i) {
        return pick_bytes(values.words[i], values.words[i + 1], 0x40);
      };
      const auto four = [&](uint32_t i) { return pick_bytes(two(i), two(i + 2), 0x5410); };
      *reinterpret_cast<Sixteen*>(to) = {four(0), four(4), four(8), four(12)};
      return;
    }
    TERRACE_SPLIT_UNROLL
    for (uint32_t i = 0; i < kGroup; ++i)
      to[i * squares_.value_stride] = static_cast<uint8_t>(values.words[i]);
  }

  const Threads& threads_;
  const IntervalTable& table_;
  TeamSums& sums_;
  uint8_t* const values_;
  const Squares squares_;
  StagedParts parts_;
};
}  // namespace terrace::split::fp8
