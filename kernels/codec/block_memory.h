// The shared memory of a CUDA thread block, and how the parts of a plane get there.
#pragma once
#include <cstring>

#include "kernels/codec/format.h"

namespace terrace::split {

#ifdef __CUDACC__
using Sixteen = uint4;
#else
struct alignas(16) Sixteen {
  uint32_t x, y, z, w;
};
#endif

/// Bypasses the GPU's caches, because the host reuses its memory between launches.
template <class T>
TERRACE_SPLIT_INLINE T read_host(uintptr_t address) {
  const auto* const at = reinterpret_cast<const T*>(address);  // NOLINT(performance-no-int-to-ptr)
#ifdef __CUDA_ARCH__
  return __ldcv(at);
#else
  T value{};
  std::memcpy(&value, at, sizeof value);
  return value;
#endif
}

/// A part in host memory, read through a ring in shared memory. Each byte crosses the bus once, and
/// neighbouring threads read neighbouring 16 bytes.
template <uint32_t kLoads>
class StagedPart {
 public:
  using Ring = Sixteen[kLoads * kSplitThreads];

  TERRACE_SPLIT_INLINE StagedPart(Sixteen* ring, const std::byte* part, uint64_t bytes)
      : ring_(ring), at_(reinterpret_cast<uintptr_t>(part)), staged_(at_), end_(at_ + bytes) {}

  /// Makes the next `bytes` readable, at most 16 fewer than the ring has. False if the part ends
  /// before.
  template <class Threads>
  TERRACE_SPLIT_INLINE bool stage(const Threads& threads, uint32_t bytes) {
    if (bytes > left()) return false;
    if (at_ + bytes <= staged_) return true;
    const uintptr_t full = at_ / sizeof(Sixteen) * sizeof(Sixteen) + sizeof(Ring);
    const uintptr_t until = full < end_ ? full : end_;
    threads.each([&](uint32_t thread) { load(thread, until); });
    staged_ = until;
    return true;
  }
  TERRACE_SPLIT_INLINE uint32_t operator[](uint32_t i) const { return *in_ring(at_ + i); }
  TERRACE_SPLIT_INLINE uint32_t two_bytes(uint32_t i) const {
    return (*this)[i] | (*this)[i + 1] << 8;
  }
  TERRACE_SPLIT_INLINE void skip(uint32_t bytes) { at_ += bytes; }
  TERRACE_SPLIT_INLINE uint64_t left() const { return end_ - at_; }

 private:
  TERRACE_SPLIT_INLINE uint8_t* in_ring(uintptr_t address) const {
    return reinterpret_cast<uint8_t*>(ring_) + address % sizeof(Ring);
  }
  /// Starts all of the thread's wide loads before it waits for one.
  TERRACE_SPLIT_INLINE void load(uint32_t thread, uintptr_t until) const {
    constexpr uintptr_t kWide = sizeof(Sixteen), kStep = kSplitThreads * kWide;
    const uintptr_t first = (staged_ / kWide + thread) * kWide;
    Sixteen held[kLoads] = {};
    for (uint32_t i = 0; i < kLoads; ++i) {
      const uintptr_t at = first + i * kStep;
      if (at >= staged_ && at + kWide <= until) held[i] = read_host<Sixteen>(at);
    }
    for (uint32_t i = 0; i < kLoads; ++i) {
      const uintptr_t at = first + i * kStep;
      if (at >= staged_ && at + kWide <= until) {
        ring_[at % sizeof(Ring) / kWide] = held[i];
        continue;
      }
      for (uintptr_t byte = at; byte < at + kWide && byte < until; ++byte) {
        if (byte >= staged_) *in_ring(byte) = read_host<uint8_t>(byte);
      }
    }
  }

  Sixteen* ring_;
  uintptr_t at_, staged_, end_;
};

/// The shared memory of a block. It needs no initial contents.
struct BlockMemory {
  StagedPart<1>::Ring marks;
  StagedPart<2>::Ring hot;   // a tile has at most 960 bytes
  StagedPart<4>::Ring cold;  // and 3,072
  uint64_t job[sizeof(DecodeJob) / sizeof(uint64_t)];
  uint32_t counts[kSplitThreads];                   // escapes << 16 | bits of tails
  uint16_t values[kTileTokens][kTileChannels + 2];  // the gap spreads a column over the banks
};
}  // namespace terrace::split
