// The shared memory of a team of CUDA threads, and how the parts of a plane get there.
// block_decoder.h describes `Threads`.
#pragma once
#include "kernels/codec/format.h"

// An array stays in a GPU's registers only if all its indices are constants.
#ifdef __CUDA_ARCH__
#define TERRACE_SPLIT_UNROLL _Pragma("unroll")
#else
#define TERRACE_SPLIT_UNROLL
#endif

namespace terrace::split {

/// A vector: the most that a thread loads or stores with one instruction.
#ifdef __CUDACC__
using Sixteen = uint4;
#else
struct __attribute__((aligned(16), may_alias)) Sixteen {
  uint32_t x, y, z, w;
};
#endif
inline constexpr uint32_t kVectorBytes = sizeof(Sixteen);

TERRACE_SPLIT_INLINE bool is_vector_aligned(const void* at) {
  return reinterpret_cast<uintptr_t>(at) % kVectorBytes == 0;
}

/// Bypasses the GPU's caches, because the host reuses its memory between launches.
TERRACE_SPLIT_INLINE Sixteen read_host(uintptr_t address) {
  const auto* at = reinterpret_cast<const Sixteen*>(address);  // NOLINT(performance-no-int-to-ptr)
#ifdef __CUDA_ARCH__
  return __ldcv(at);
#else
  return *at;
#endif
}

/// Byte i of the result is that byte of `low` (0 to 3) or `high` (4 to 7) which digit i of the
/// hexadecimal `choice` names.
TERRACE_SPLIT_INLINE uint32_t pick_bytes(uint32_t low, uint32_t high, uint32_t choice) {
#ifdef __CUDA_ARCH__
  return __byte_perm(low, high, choice);
#else
  const auto pick = [both = uint64_t{high} << 32 | low, choice](uint32_t i) {
    return static_cast<uint32_t>(both >> 8 * (choice >> 4 * i & 7) & 255) << 8 * i;
  };
  return pick(0) | pick(1) | pick(2) | pick(3);
#endif
}

/// Bits in shared memory, from any position on.
struct BitReader {
  const uint32_t* words;
  uint32_t bit;

  /// The 32 bits that begin `index` words behind the position.
  TERRACE_SPLIT_INLINE uint32_t word(uint32_t index = 0) const {
    const uint32_t* const at = words + bit / 32 + index;
    return static_cast<uint32_t>((uint64_t{at[1]} << 32 | at[0]) >> bit % 32);
  }
};

/// A part in host memory, read through a ring in shared memory. Each byte crosses the bus once.
///
/// It reads only aligned vectors that hold a byte of the part. A vector lies within one page, so
/// the bytes beside the part are mapped. They have no effect on any result.
template <uint32_t kLoads>
class StagedPart {
 public:
  static constexpr uint32_t kRingBytes = kLoads * kSplitThreads * kVectorBytes;
  static constexpr uint32_t kLineBytes = 128;  // that a GPU asks the bus for at most
  /// So many bytes can always be staged together.
  static constexpr uint32_t kStagedMax = kRingBytes - kLineBytes;
  /// The ring's first bytes are repeated behind its end. So a thread may read this far from any
  /// position, without a test for the end.
  static constexpr uint32_t kReachBytes = 96;

  struct alignas(kVectorBytes) Ring {
    uint32_t words[(kRingBytes + kReachBytes) / sizeof(uint32_t)];
  };
  /// A thread's loads in flight.
  struct Loads {
    Sixteen vectors[kLoads] = {};
  };

  TERRACE_SPLIT_INLINE StagedPart(Ring* ring, const std::byte* part, uint32_t bytes)
      : ring_(ring),
        first_line_(reinterpret_cast<uintptr_t>(part) / kLineBytes * kLineBytes),
        at_(bytes == 0 ? 0 : static_cast<uint32_t>(reinterpret_cast<uintptr_t>(part)) % kLineBytes),
        staged_(at_ / kVectorBytes * kVectorBytes),
        end_(at_ + bytes) {}

  TERRACE_SPLIT_INLINE uint32_t left() const { return end_ - at_; }
  TERRACE_SPLIT_INLINE bool has_staged(uint32_t bytes) const { return at_ + bytes <= staged_; }
  TERRACE_SPLIT_INLINE void skip(uint32_t bytes) { at_ += bytes; }
  /// Goes back by `bytes`. A part that fits into the ring stays staged.
  TERRACE_SPLIT_INLINE void rewind(uint32_t bytes) {
    at_ -= bytes;
    if (end_ > kRingBytes) staged_ = at_ / kVectorBytes * kVectorBytes;
  }

  /// Any offset stays inside the ring. Bytes that are not staged are undefined.
  TERRACE_SPLIT_INLINE const uint8_t* bytes_at(uint32_t offset) const {
    return reinterpret_cast<const uint8_t*>(ring_->words) + (at_ + offset) % kRingBytes;
  }
  TERRACE_SPLIT_INLINE BitReader bits_at(uint32_t offset, uint32_t bit = 0) const {
    const uint32_t in_ring = (8 * (at_ + offset) + bit) % (8 * kRingBytes);
    return {ring_->words + in_ring / 32, in_ring % 32};
  }

  /// To fill the ring, each thread calls load() and store(), and filled() after a barrier.
  /// Only store() waits for the bus.
  TERRACE_SPLIT_INLINE Loads load(uint32_t thread) const {
    Loads loads;
    TERRACE_SPLIT_UNROLL
    for (uint32_t i = 0; i < kLoads; ++i) {
      const uint32_t from = next_for(i * kSplitThreads + thread);
      if (from < fill_end()) loads.vectors[i] = read_host(first_line_ + from);
    }
    return loads;
  }
  TERRACE_SPLIT_INLINE void store(uint32_t thread, const Loads& loads) const {
    auto* const slots = reinterpret_cast<Sixteen*>(ring_->words);
    TERRACE_SPLIT_UNROLL
    for (uint32_t i = 0; i < kLoads; ++i) {
      const uint32_t slot = i * kSplitThreads + thread;
      if (next_for(slot) >= fill_end()) continue;
      slots[slot] = loads.vectors[i];
      if (slot < kReachBytes / kVectorBytes)
        slots[kRingBytes / kVectorBytes + slot] = loads.vectors[i];
    }
  }
  TERRACE_SPLIT_INLINE void filled() { staged_ = fill_end(); }

 private:
  /// The first vector that is not staged and belongs into this slot of the ring.
  TERRACE_SPLIT_INLINE uint32_t next_for(uint32_t slot) const {
    return staged_ + (slot * kVectorBytes - staged_) % kRingBytes;
  }
  TERRACE_SPLIT_INLINE uint32_t fill_end() const {
    return least(at_ / kLineBytes * kLineBytes + kRingBytes, end_);
  }

  Ring* ring_;
  uintptr_t first_line_;
  uint32_t at_, staged_, end_;  // bytes from first_line_
};

/// Prefix sums over one count for each thread of a team.
class alignas(kVectorBytes) TeamSums {
 public:
  /// Takes count(thread) in one phase, and adds in a second. Returns the total.
  template <class Threads, class Count>
  TERRACE_SPLIT_INLINE uint32_t add(const Threads& threads, const Count& count) {
    threads.each([&](uint32_t thread) { counts_[thread] = count(thread); });
    threads.each([&](uint32_t thread) {
      if (thread < kFours) fours_[thread] = sum_of<4>(counts_ + 4 * thread, 4);
    });
    return sum_of<kFours>(fours_, kFours);
  }
  /// The sum of the lower threads' counts.
  TERRACE_SPLIT_INLINE uint32_t before(uint32_t thread) const {
    return sum_of<kFours>(fours_, thread / 4) + sum_of<4>(counts_ + thread / 4 * 4, thread % 4);
  }

 private:
  static constexpr uint32_t kFours = kSplitThreads / 4;

  /// Of the first `count` numbers. It loads all of them, which needs no branch.
  template <uint32_t kAll>
  static TERRACE_SPLIT_INLINE uint32_t sum_of(const uint32_t* numbers, uint32_t count) {
    uint32_t sum = 0;
    TERRACE_SPLIT_UNROLL
    for (uint32_t i = 0; i < kAll; i += 4) {
      const Sixteen four = *reinterpret_cast<const Sixteen*>(numbers + i);
      sum += (i < count ? four.x : 0) + (i + 1 < count ? four.y : 0) +
             (i + 2 < count ? four.z : 0) + (i + 3 < count ? four.w : 0);
    }
    return sum;
  }

  uint32_t counts_[kSplitThreads];
  uint32_t fours_[kFours];
};

using StagedMarks = StagedPart<1>;
using StagedBits = StagedPart<4>;

/// The shared memory of a team. It needs no initial contents.
struct TeamMemory {
  StagedMarks::Ring marks;
  StagedBits::Ring hot, cold;
  TeamSums sums;
};

/// The hot and the cold part of a plane.
struct StagedParts {
  StagedBits hot, cold;

  /// Makes the next bytes of each part readable, at most kStagedMax. False if a part ends before.
  /// If either ring lacks bytes, it fills both, with one wait for the bus.
  template <class Threads>
  TERRACE_SPLIT_INLINE bool stage(const Threads& threads, uint32_t hot_bytes, uint32_t cold_bytes) {
    if (hot.has_staged(hot_bytes) && cold.has_staged(cold_bytes)) return true;
    if (hot_bytes > hot.left() || cold_bytes > cold.left()) return false;
    // Within one phase, the assembler puts stores between the loads, and each waits for the bus.
    typename Threads::template Own<StagedBits::Loads> of_hot, of_cold;
    threads.each([&](uint32_t thread) {
      of_hot[thread] = hot.load(thread);
      of_cold[thread] = cold.load(thread);
    });
    threads.each([&](uint32_t thread) {
      hot.store(thread, of_hot[thread]);
      cold.store(thread, of_cold[thread]);
    });
    hot.filled();
    cold.filled();
    return true;
  }
};
}  // namespace terrace::split
