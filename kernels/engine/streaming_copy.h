// Copies pieces of KV in host memory.
#pragma once
#include <algorithm>
#include <cstdint>
#include <cstring>
#include <span>

#ifdef __SSE2__
#include <emmintrin.h>
#endif

#include "kernels/engine/copy_piece.h"

namespace terrace {

/// As a memcpy of each piece. A table that is too large for the CPU's caches is stored past them,
/// because the CPU would otherwise read each line of the destination first. memcpy does that only
/// for single pieces of many MiB.
inline void copy_past_caches(std::span<const CopyPiece> table) {
#ifdef __SSE2__
  constexpr uint64_t kTableBytesMin = uint64_t{4} << 20, kLine = 64, kAhead = 2048;
  uint64_t total = 0;
  for (const CopyPiece& piece : table) total += piece.bytes;
  for (size_t i = 0; total >= kTableBytesMin && i < table.size(); ++i) {
    const auto& [to, from, bytes] = table[i];
    const std::byte* const next = i + 1 < table.size() ? table[i + 1].from : from;
    uint64_t at = std::min(bytes, -reinterpret_cast<uintptr_t>(to) % kLine);
    std::memcpy(to, from, at);
    for (; at + kLine <= bytes; at += kLine) {
      const uint64_t ahead = at + std::min(bytes, kAhead);
      __builtin_prefetch(ahead < bytes ? from + ahead : next + (ahead - bytes));
      const auto* const source = reinterpret_cast<const __m128i*>(from + at);
      auto* const target = reinterpret_cast<__m128i*>(to + at);
#pragma GCC unroll 4
      for (int word = 0; word < 4; ++word) {
        _mm_stream_si128(target + word, _mm_loadu_si128(source + word));
      }
    }
    std::memcpy(to + at, from + at, bytes - at);
  }
  if (total >= kTableBytesMin) return _mm_sfence();
#endif
  for (const CopyPiece& piece : table) std::memcpy(piece.to, piece.from, piece.bytes);
}
}  // namespace terrace
