// The decoder of one team of CUDA threads. decode_planes.cu runs it on a GPU, and tests on a CPU.
//
// It is a sequence of phases. `Threads::each(phase)` calls phase(thread) for all kSplitThreads
// threads, in any order, and ends with a barrier. The code between two phases is the same for all
// threads. Shared memory that it reads must not be written by the phase that follows.
// `Threads::Own<T>` keeps a T for each thread from one phase to the next.
#pragma once
#include "kernels/codec/block_memory.h"
#include "kernels/codec/fp8_block_decoder.h"

namespace terrace::split {

/// What each code means. The teams of a block share it, because a lookup takes half the
/// instructions of the arithmetic.
struct CodeTables {
  /// The lower half of an entry has the bits of a bfloat16 that the code gives: the sign, and the
  /// mantissa without its tail. The next bytes are dropped_bits() - 1 and tail_bits().
  uint32_t of_16_bits[1 << kCodeBits];
  fp8::IntervalTable of_fp8;

  /// Each thread of one team calls it.
  TERRACE_SPLIT_INLINE void fill(uint32_t thread) {
    for (uint32_t code = thread; code < 1 << kCodeBits; code += kSplitThreads) {
      of_16_bits[code] =
          value_of(Tile{}, code, 0, 0, 0) | (dropped_bits(code) - 1) << 16 | tail_bits(code) << 24;
    }
    of_fp8.fill(thread);
  }
};

/// One byte for each of 32 channels. At first, word i is the bit plane of bit i.
struct ChannelBytes {
  uint32_t words[8] = {};

  /// Afterwards, channel c has byte c / 8 of word c % 8.
  TERRACE_SPLIT_INLINE void transpose() {
    exchange<1>(0x55555555);
    exchange<2>(0x33333333);
    exchange<4>(0x0f0f0f0f);
  }
  /// After transpose().
  TERRACE_SPLIT_INLINE uint32_t operator[](uint32_t channel) const {
    return pick_bytes(words[channel % 8], 0, 0x4440 + channel / 8);
  }

 private:
  template <uint32_t kDistance>
  TERRACE_SPLIT_INLINE void exchange(uint32_t mask) {
    TERRACE_SPLIT_UNROLL
    for (uint32_t i = 0; i < 8; ++i) {
      if ((i & kDistance) != 0) continue;
      const uint32_t differing = (words[i] >> kDistance ^ words[i | kDistance]) & mask;
      words[i] ^= differing << kDistance;
      words[i | kDistance] ^= differing;
    }
  }
};

/// For a plane of 16-bit values. Each thread decodes 32 channels of one token, so the threads are
/// in the order of the tails, and a thread's share of a bit plane is one word.
template <class Threads, bool kExact, bool kF16>
class BlockDecoder {
 public:
  TERRACE_SPLIT_INLINE BlockDecoder(const Threads& threads, const CodeTables& tables,
                                    TeamMemory* memory, const DecodeJob& job)
      : threads_(threads),
        tables_(tables),
        memory_(*memory),
        job_(job),
        marks_(&memory->marks, job.marks,
               has_marks() ? kMarkBytes * tiles_down(job.plane) * tiles_across(job.plane) : 0),
        parts_{{&memory->hot, job.hot, hot_bytes()},
               {&memory->cold, job.cold, kExact ? job.cold_bytes : 0}} {}

  /// False: the cold part is damaged.
  TERRACE_SPLIT_INLINE bool run() {
    for (uint32_t token = 0; token < job_.plane.tokens; token += kTileTokens) {
      for (uint32_t channel = 0; channel < channels(); channel += kTileChannels) {
        if (!decode_tile(next_tile(token, channel))) return false;
      }
    }
    return parts_.cold.left() == 0;
  }

 private:
  static constexpr uint32_t kMarkBytes = 2;
  static constexpr uint32_t kChannels = 32, kAcross = kTileChannels / kChannels;
  static constexpr uint32_t kEscape = 1 << 16;  // in a count, above the bits of the tails
  static_assert(kSplitThreads == kTileTokens * kAcross);
  static_assert(kTileTokens * kTokenRestMax <= StagedBits::kStagedMax);
  static_assert((kCodeBits + kLowBits) * kBitPlaneBytes <= StagedBits::kReachBytes);

  /// What a thread takes from the bit planes.
  struct Row {
    ChannelBytes codes, low;
  };

  TERRACE_SPLIT_INLINE bool has_marks() const { return job_.marks != nullptr; }
  TERRACE_SPLIT_INLINE uint32_t channels() const { return job_.plane.heads * job_.plane.head_size; }

  TERRACE_SPLIT_INLINE uint32_t next_mark() {
    if (!marks_.has_staged(kMarkBytes)) {
      threads_.each([&](uint32_t thread) { marks_.store(thread, marks_.load(thread)); });
      marks_.filled();
    }
    const uint8_t* const bytes = marks_.bytes_at(0);
    const uint32_t mark = bytes[0] + 256U * bytes[1];
    marks_.skip(kMarkBytes);
    threads_.each([](uint32_t) {});  // the next phase may stage marks
    return mark;
  }
  TERRACE_SPLIT_INLINE Tile next_tile(uint32_t token, uint32_t channel) {
    Tile tile = tile_at(job_.plane, token, channel, has_marks(), has_marks() ? next_mark() : 0);
    tile.low_bits = kF16 ? kLowBits : 0;  // the same, as a constant
    return tile;
  }

  /// Staging reads ahead, so it has to know where the hot part ends.
  TERRACE_SPLIT_INLINE uint32_t hot_bytes() {
    if (!has_marks()) return static_cast<uint32_t>(unmarked_hot_bytes(job_.plane));
    const uint32_t all_marks = marks_.left();
    uint32_t bytes = 0;
    for (uint32_t token = 0; token < job_.plane.tokens; token += kTileTokens) {
      for (uint32_t channel = 0; channel < channels(); channel += kTileChannels) {
        bytes += next_tile(token, channel).hot_bytes();
      }
    }
    marks_.rewind(all_marks);
    return bytes;
  }

  TERRACE_SPLIT_INLINE bool decode_tile(const Tile& tile) {
    if (!parts_.stage(threads_, tile.hot_bytes(), kExact ? tile.escapes_at() : 0)) return false;
    const uint32_t busy = tile.tokens * kAcross;
    if constexpr (kExact) {
      typename Threads::template Own<Row> rows;
      const uint32_t counts = memory_.sums.add(threads_, [&](uint32_t thread) {
        rows[thread] = row_of(tile, thread);
        return thread < busy ? count(rows[thread].codes) : 0;
      });
      // The bit planes are in registers now, so the ring has room for the longest rest.
      parts_.cold.skip(tile.escapes_at());
      const uint32_t escapes = counts / kEscape, rest = escapes + (counts % kEscape + 7) / 8;
      if (!parts_.stage(threads_, 0, rest)) return false;
      threads_.each([&](uint32_t thread) {
        if (thread < busy) decode_row(tile, thread, rows[thread], escapes);
      });
      parts_.cold.skip(rest);
    } else {
      threads_.each([&](uint32_t thread) {
        if (thread < busy) decode_row(tile, thread, row_of(tile, thread), 0);
      });
    }
    parts_.hot.skip(tile.hot_bytes());
    return true;
  }

  TERRACE_SPLIT_INLINE Row row_of(const Tile& tile, uint32_t thread) const {
    const uint32_t token = thread / kAcross, first = thread % kAcross * kChannels;
    const uint32_t bits = tile.hot_bits(token);
    const BitReader hot = parts_.hot.bits_at(tile.hot_at(token), first);
    // It begins early, so that a bit plane has the same index in both parts.
    const BitReader cold = parts_.cold.bits_at(tile.cold_at(token) - bits * kBitPlaneBytes, first);
    Row row;
    TERRACE_SPLIT_UNROLL
    for (uint32_t p = 0; p < kCodeBits; ++p) {
      const uint32_t middle = p == bits ? ~0U : 0;
      const uint32_t if_hot = hot.word(p * kAcross),
                     if_cold = kExact ? cold.word(p * kAcross) : middle;
      row.codes.words[kCodeBits - 1 - p] = p < bits ? if_hot : if_cold;
    }
    if constexpr (kExact && kF16) {
      TERRACE_SPLIT_UNROLL
      for (uint32_t p = 0; p < kLowBits; ++p)
        row.low.words[kLowBits - 1 - p] = cold.word((kCodeBits + p) * kAcross);
    }
    return row;
  }

  /// The escapes and the bits of the tails, from the bit planes. A tail has one bit, and one more
  /// for each leading zero of its code.
  static TERRACE_SPLIT_INLINE uint32_t count(const ChannelBytes& codes) {
    uint32_t bits = kChannels, zero_so_far = ~0U;
    TERRACE_SPLIT_UNROLL
    for (uint32_t bit = kTailBitsMax - 1; bit > 0; --bit) {
      zero_so_far &= ~codes.words[bit];
      bits += ones_in(zero_so_far);
    }
    return ones_in(zero_so_far & ~codes.words[0]) * kEscape + bits;
  }

  TERRACE_SPLIT_INLINE void decode_row(const Tile& tile, uint32_t thread, Row row,
                                       uint32_t escapes) const {
    const uint32_t token = thread / kAcross, first = thread % kAcross * kChannels;
    const uint32_t before = kExact ? memory_.sums.before(thread) : 0;
    const uint8_t* escape = parts_.cold.bytes_at(before / kEscape);
    BitReader tails = parts_.cold.bits_at(escapes, before % kEscape);
    row.codes.transpose();
    row.low.transpose();
    TERRACE_SPLIT_UNROLL
    for (uint32_t part = 0; part < kChannels; part += kGroup) {
      const uint8_t* const shared = parts_.hot.bytes_at(tile.group_of(token, first + part));
      uint32_t values[kGroup], four_tails = 0;
      TERRACE_SPLIT_UNROLL
      for (uint32_t i = 0; i < kGroup; ++i) {
        const uint32_t entry = tables_.of_16_bits[row.codes[part + i]];
        const uint32_t zeros = pick_bytes(entry, 0, 0x4442), width = entry >> 24;
        uint32_t exponent = less_or_zero(shared[tile.keys ? i : 0], zeros), tail = 0;
        if constexpr (kExact) {
          if (i % 4 == 0) four_tails = tails.word();
          tail = four_tails & ~(~0U << width);
          four_tails >>= width;
          tails.bit += width;
          if (zeros == kCodeBits - 1) exponent = *escape++;
        }
        values[i] = (entry + (exponent << 7)) | tail;
        if constexpr (kF16) {
          const uint32_t low = kExact ? row.low[part + i] : 0;
          values[i] = (entry & 0x8000) | (((values[i] << kLowBits) + low) & 0x7fff);
        }
      }
      store(tile.first_token + token, tile.first_channel + first + part, values);
    }
  }

  /// Writes those of 16 channels that the plane has. Each value is the lower half of its word.
  TERRACE_SPLIT_INLINE void store(uint32_t token, uint32_t first,
                                  const uint32_t (&values)[kGroup]) const {
    if (first >= channels()) return;
    const SplitPlane& plane = job_.plane;
    auto* const all = reinterpret_cast<uint16_t*>(job_.values);
    uint16_t* const to = all + value_at(plane, token, first);
    if (plane.head_size % kGroup == 0 && plane.channel_stride == 1 && is_vector_aligned(to)) {
      const auto two = [&](uint32_t i) { return pick_bytes(values[i], values[i + 1], 0x5410); };
      reinterpret_cast<Sixteen*>(to)[0] = {two(0), two(2), two(4), two(6)};
      reinterpret_cast<Sixteen*>(to)[1] = {two(8), two(10), two(12), two(14)};
      return;
    }
    // Head by head. In a transposed plane, the team still writes neighbouring values together.
    const uint32_t count = least(kGroup, channels() - first);
    for (uint32_t begin = 0, end = 0; begin < count; begin = end) {
      end = begin + plane.head_size - (first + begin) % plane.head_size;
      uint64_t at = value_at(plane, token, first + begin) - uint64_t{begin} * plane.channel_stride;
      TERRACE_SPLIT_UNROLL
      for (uint32_t i = 0; i < kGroup; ++i, at += plane.channel_stride) {
        if (i - begin < end - begin) all[at] = static_cast<uint16_t>(values[i]);
      }
    }
  }

  const Threads& threads_;
  const CodeTables& tables_;
  TeamMemory& memory_;
  const DecodeJob& job_;
  StagedMarks marks_;
  StagedParts parts_;  // last: its size comes from the marks
};

template <bool kExact, class Threads>
TERRACE_SPLIT_INLINE bool decode_by_type(const Threads& threads, const CodeTables& tables,
                                         TeamMemory* memory, const DecodeJob& job) {
  if (!job.plane.fp8) {
    return job.plane.f16 ? BlockDecoder<Threads, kExact, true>(threads, tables, memory, job).run()
                         : BlockDecoder<Threads, kExact, false>(threads, tables, memory, job).run();
  }
  return job.plane.bits == 5
             ? fp8::BlockDecoder<Threads, kExact, 5>(threads, tables.of_fp8, memory, job).run()
             : fp8::BlockDecoder<Threads, kExact, 6>(threads, tables.of_fp8, memory, job).run();
}

/// Decodes one plane, whose parts have less than 2 GiB each. False: the cold part is damaged.
template <class Threads>
TERRACE_SPLIT_INLINE bool decode_in_team(const Threads& threads, const CodeTables& tables,
                                         TeamMemory* memory, const DecodeJob& job) {
  return job.cold != nullptr ? decode_by_type<true>(threads, tables, memory, job)
                             : decode_by_type<false>(threads, tables, memory, job);
}
}  // namespace terrace::split
