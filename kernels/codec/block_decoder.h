// The decoder of one team of CUDA threads. decode_planes.cu runs it on a GPU, and tests on a CPU.
//
// It is a sequence of phases. `Threads::each(phase)` calls phase(thread) for all kSplitThreads
// threads, in any order, and ends with a barrier. The code between two phases is the same for all
// threads. Shared memory that it reads must not be written by the phase that follows.
#pragma once
#include <cstring>

#include "kernels/codec/block_memory.h"
#include "kernels/codec/fp8_block_decoder.h"

namespace terrace::split {

/// Each thread decodes 16 channels of one token, so the threads are in the order of the tails.
template <class Threads>
class BlockDecoder {
 public:
  /// Decodes one job of the table, and writes its `damaged`.
  static TERRACE_SPLIT_INLINE void decode(const Threads& threads, BlockMemory* memory,
                                          DecodeJob* in_table) {
    threads.each([&](uint32_t thread) {
      if (thread >= sizeof(DecodeJob) / sizeof(uint64_t)) return;
      memory->job[thread] =
          read_host<uint64_t>(reinterpret_cast<uintptr_t>(in_table) + thread * sizeof(uint64_t));
    });
    DecodeJob job;
    memcpy(static_cast<void*>(&job), memory->job, sizeof job);
    const bool whole = job.plane.fp8 ? fp8::BlockDecoder<Threads>(threads, memory, job).run()
                                     : BlockDecoder(threads, memory, job).run();
    threads.each([&](uint32_t thread) {
      if (thread == 0) in_table->damaged = whole ? 0 : 1;
    });
  }

 private:
  /// One byte for each of 16 channels.
  struct Bytes {
    uint32_t words[4] = {};

    /// Appends one bit to each byte.
    TERRACE_SPLIT_INLINE void push(uint32_t bits) {
      for (uint32_t i = 0; i < 4; ++i) {
        words[i] = words[i] << 1 | ((bits >> 4 * i & 15) * 0x00204081 & 0x01010101);
      }
    }
    /// Removes the first byte. An index would move the words out of the registers.
    TERRACE_SPLIT_INLINE uint32_t pop() {
      const uint32_t byte = words[0] & 255;
      for (uint32_t i = 0; i < 3; ++i) words[i] = words[i] >> 8 | words[i + 1] << 24;
      words[3] >>= 8;
      return byte;
    }
  };

  TERRACE_SPLIT_INLINE BlockDecoder(const Threads& threads, BlockMemory* memory,
                                    const DecodeJob& job)
      : threads_(threads),
        memory_(*memory),
        job_(job),
        marks_(memory->marks, job.marks, job.marks == nullptr ? 0 : 2 * tiles_of(job.plane)),
        hot_(memory->hot, job.hot, 0),
        cold_(memory->cold, job.cold, exact() ? job.cold_bytes : 0) {}

  TERRACE_SPLIT_INLINE bool exact() const { return job_.cold != nullptr; }

  /// Reads the tile's mark.
  TERRACE_SPLIT_INLINE Tile next_tile(uint32_t token, uint32_t channel) {
    if (!marks_.stage(threads_, 2)) return tile_at(job_.plane, token, channel, false, 0);
    const uint32_t mark = marks_.two_bytes(0);
    marks_.skip(2);
    threads_.each([](uint32_t) {});  // the next phase may stage marks
    return tile_at(job_.plane, token, channel, true, mark);
  }

  TERRACE_SPLIT_INLINE bool run() {
    const uint32_t tokens = job_.plane.tokens, channels = job_.plane.heads * job_.plane.head_size;
    // Staging reads ahead, so it has to know where the hot part ends.
    const StagedPart<1> first_mark = marks_;
    uint64_t hot_bytes = 0;
    for (uint32_t token = 0; token < tokens; token += kTileTokens) {
      for (uint32_t channel = 0; channel < channels; channel += kTileChannels) {
        hot_bytes += next_tile(token, channel).hot_bytes();
      }
    }
    marks_ = first_mark;
    hot_ = StagedPart<2>(memory_.hot, job_.hot, hot_bytes);
    for (uint32_t token = 0; token < tokens; token += kTileTokens) {
      for (uint32_t channel = 0; channel < channels; channel += kTileChannels) {
        if (!decode_tile(next_tile(token, channel))) return false;
      }
    }
    return cold_.left() == 0;
  }

  TERRACE_SPLIT_INLINE bool decode_tile(const Tile& tile) {
    if (!hot_.stage(threads_, tile.hot_bytes())) return false;  // the marks have changed
    uint32_t escapes = 0, cold_bytes = 0;
    if (exact()) {
      if (!cold_.stage(threads_, tile.escapes_at())) return false;
      threads_.each([&](uint32_t thread) { memory_.counts[thread] = count(tile, thread); });
      const uint32_t counts = counts_before(kSplitThreads);
      escapes = counts >> 16;
      cold_bytes = tile.escapes_at() + escapes + ((counts & 0xffff) + 7) / 8;
      if (!cold_.stage(threads_, cold_bytes)) return false;
    }
    threads_.each([&](uint32_t thread) { decode_values(tile, thread, escapes); });
    threads_.each([&](uint32_t thread) { store(tile, thread); });
    hot_.skip(tile.hot_bytes());
    cold_.skip(cold_bytes);
    return true;
  }

  TERRACE_SPLIT_INLINE Bytes codes_of(const Tile& tile, uint32_t thread) const {
    const uint32_t token = thread / kGroupsAcross, in_plane = thread % kGroupsAcross * 2;
    const uint32_t bits = tile.hot_bits(token);
    const uint32_t hot = tile.hot_at(token) + in_plane, cold = tile.cold_at(token) + in_plane;
    Bytes codes;
    for (uint32_t p = 0; p < bits; ++p) codes.push(hot_.two_bytes(hot + p * kBitPlaneBytes));
    for (uint32_t p = 0; p < kCodeBits - bits; ++p) {
      const uint32_t middle = p == 0 ? 0xffff : 0;
      codes.push(exact() ? cold_.two_bytes(cold + p * kBitPlaneBytes) : middle);
    }
    return codes;
  }

  TERRACE_SPLIT_INLINE uint32_t count(const Tile& tile, uint32_t thread) const {
    if (thread / kGroupsAcross >= tile.tokens) return 0;
    Bytes codes = codes_of(tile, thread);
    uint32_t counts = 0;
    for (uint32_t i = 0; i < kGroup; ++i) {
      const uint32_t code = codes.pop();
      counts += (is_escape(code) ? 1U << 16 : 0) + tail_bits(code);
    }
    return counts;
  }
  TERRACE_SPLIT_INLINE uint32_t counts_before(uint32_t thread) const {
    uint32_t sum = 0;
    for (uint32_t i = 0; i < thread; ++i) sum += memory_.counts[i];
    return sum;
  }

  TERRACE_SPLIT_INLINE void decode_values(const Tile& tile, uint32_t thread,
                                          uint32_t escapes) const {
    const uint32_t token = thread / kGroupsAcross, first = thread % kGroupsAcross * kGroup;
    if (token >= tile.tokens) return;
    Bytes codes = codes_of(tile, thread), low;
    for (uint32_t p = exact() ? tile.low_bits : 0; p > 0; --p) {
      low.push(cold_.two_bytes(tile.cold_at(token + 1) - p * kBitPlaneBytes + first / 8));
    }
    const uint32_t before = exact() ? counts_before(thread) : 0;
    uint32_t escape = tile.escapes_at() + (before >> 16);
    uint32_t bit = 8 * (tile.escapes_at() + escapes) + (before & 0xffff);
    for (uint32_t channel = first; channel < first + kGroup; ++channel) {
      const uint32_t code = codes.pop(), width = exact() ? tail_bits(code) : 0;
      // The second byte may be behind the tile. It is in the ring, and none of its bits is used.
      const uint32_t tail = cold_.two_bytes(bit / 8) >> bit % 8 & ((1U << width) - 1);
      bit += width;
      const uint32_t exponent = is_escape(code)
                                    ? cold_[escape++]
                                    : exponent_of(code, hot_[tile.group_of(token, channel)]);
      memory_.values[token][channel] = value_of(tile, code, exponent, tail, low.pop());
    }
  }

  /// Neighbouring threads write neighbouring values, also of a transposed plane.
  TERRACE_SPLIT_INLINE void store(const Tile& tile, uint32_t thread) const {
    const bool transposed = job_.plane.token_stride < job_.plane.channel_stride;
    for (uint32_t i = thread; i < kTileValues; i += kSplitThreads) {
      const uint32_t token = transposed ? i % kTileTokens : i / kTileChannels;
      const uint32_t channel = transposed ? i / kTileTokens : thread;
      if (token >= tile.tokens || channel >= tile.channels) continue;
      const uint64_t at =
          value_at(job_.plane, tile.first_token + token, tile.first_channel + channel);
      reinterpret_cast<uint16_t*>(job_.values)[at] = memory_.values[token][channel];
    }
  }

  /// SplitPlane::tiles(), which a kernel cannot call.
  static TERRACE_SPLIT_INLINE uint64_t tiles_of(const SplitPlane& plane) {
    return uint64_t{(plane.tokens + kTileTokens - 1) / kTileTokens} *
           ((plane.heads * plane.head_size + kTileChannels - 1) / kTileChannels);
  }

  const Threads& threads_;
  BlockMemory& memory_;
  const DecodeJob& job_;
  StagedPart<1> marks_;
  StagedPart<2> hot_;
  StagedPart<4> cold_;
};

static_assert(kSplitThreads == kTileTokens * kGroupsAcross && kSplitThreads == kTileChannels);
static_assert(sizeof(DecodeJob) == sizeof(BlockMemory::job));
}  // namespace terrace::split
