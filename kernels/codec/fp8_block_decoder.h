// The decoder of one CUDA thread block for a plane of fp8. The rules of block_decoder.h hold.
#pragma once
#include "kernels/codec/block_memory.h"
#include "kernels/codec/fp8_format.h"

namespace terrace::split::fp8 {

/// Decodes four squares at a time, and each thread one group.
template <class Threads>
class BlockDecoder {
 public:
  TERRACE_SPLIT_INLINE BlockDecoder(const Threads& threads, BlockMemory* memory,
                                    const DecodeJob& job)
      : threads_(threads),
        memory_(*memory),
        job_(job),
        squares_(job.plane),
        hot_(memory->hot, job.hot, uint64_t{squares_.count} * squares_.hot_bytes),
        cold_(memory->cold, job.cold, exact() ? job.cold_bytes : 0) {}

  /// False: the cold part is damaged.
  TERRACE_SPLIT_INLINE bool run() {
    constexpr uint32_t kAtOnce = kSplitThreads / kGroup;
    uint32_t bit = 0;  // of the cold part's next byte
    for (uint32_t first = 0; first < squares_.count; first += kAtOnce) {
      const uint32_t count = least(kAtOnce, squares_.count - first), groups = count * kGroup;
      hot_.stage(threads_, count * squares_.hot_bytes);
      threads_.each([&](uint32_t thread) {
        memory_.counts[thread] = exact() && thread < groups ? tail_bits_of(thread) : 0;
      });
      const uint32_t end = bit + bits_before(groups);
      if (!cold_.stage(threads_, (end + 7) / 8)) return false;
      threads_.each([&](uint32_t thread) {
        if (thread < groups) decode_group(first, thread, bit + bits_before(thread));
      });
      hot_.skip(count * squares_.hot_bytes);
      cold_.skip(end / 8);
      bit = end % 8;
    }
    return cold_.left() == (bit + 7) / 8;
  }

 private:
  TERRACE_SPLIT_INLINE bool exact() const { return job_.cold != nullptr; }

  /// Of value `i` of the thread's group. A second byte may be behind the part, but is in the ring.
  TERRACE_SPLIT_INLINE Interval interval(uint32_t thread, uint32_t i) const {
    const uint32_t square = thread / kGroup * squares_.hot_bytes, group = thread % kGroup;
    const uint32_t bits = job_.plane.bits,
                   exponent = hot_[square + group / 2] >> group % 2 * 4 & 15;
    const uint32_t at = square + kExponentBytes + group * squares_.group_bytes + i * bits / 8;
    const uint32_t code = hot_.two_bytes(at) >> i * bits % 8 & ((1U << bits) - 1);
    return interval_of(code, shift_of(exponent, bits), bits);
  }

  TERRACE_SPLIT_INLINE uint32_t tail_bits_of(uint32_t thread) const {
    uint32_t sum = 0;
    for (uint32_t i = 0; i < kGroup; ++i) sum += interval(thread, i).tail_bits;
    return sum;
  }

  TERRACE_SPLIT_INLINE uint32_t bits_before(uint32_t thread) const {
    uint32_t sum = 0;
    for (uint32_t i = 0; i < thread; ++i) sum += memory_.counts[i];
    return sum;
  }

  TERRACE_SPLIT_INLINE void decode_group(uint32_t first, uint32_t thread, uint32_t bit) const {
    std::byte* const values = job_.values + squares_.first_value(first + thread / kGroup) +
                              thread % kGroup * squares_.group_stride;
    for (uint32_t i = 0; i < kGroup; ++i) {
      const Interval its = interval(thread, i);
      const uint32_t tail = cold_.two_bytes(bit / 8) >> bit % 8 & ((1U << its.tail_bits) - 1);
      bit += its.tail_bits;
      values[i * squares_.value_stride] =
          static_cast<std::byte>(exact() ? its.first + tail : its.middle);
    }
  }

  const Threads& threads_;
  BlockMemory& memory_;
  const DecodeJob& job_;
  const Squares squares_;
  StagedPart<2> hot_;
  StagedPart<4> cold_;
};
}  // namespace terrace::split::fp8
