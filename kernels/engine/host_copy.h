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

#ifdef __SSE2__
/// Prefetches into `next`, because the CPU cannot predict the jump there.
template <bool kStreaming>
void copy_by_lines(const CopyPiece& piece, const CopyPiece& next) {
  constexpr uint64_t kLine = 64, kAhead = 2048;
  const auto [to, from, bytes] = piece;
  uint64_t at = std::min(bytes, -reinterpret_cast<uintptr_t>(to) % kLine);
  std::memcpy(to, from, at);
  for (; at + kLine <= bytes; at += kLine) {
    const uint64_t ahead = at + std::min(bytes, kAhead);
    __builtin_prefetch(ahead < bytes ? from + ahead : next.from + (ahead - bytes));
    if (!kStreaming) __builtin_prefetch(ahead < bytes ? to + ahead : next.to + (ahead - bytes));
    const auto* const source = reinterpret_cast<const __m128i*>(from + at);
    auto* const target = reinterpret_cast<__m128i*>(to + at);
#pragma GCC unroll 4
    for (int word = 0; word < 4; ++word) {
      const __m128i value = _mm_loadu_si128(source + word);
      kStreaming ? _mm_stream_si128(target + word, value) : _mm_store_si128(target + word, value);
    }
  }
  std::memcpy(to + at, from + at, bytes - at);
}
#endif

/// As a memcpy of each piece. `streaming`: a table that is too large for the CPU's caches is stored
/// past them. memcpy does that only for single pieces of many MiB.
inline void copy_on_host(std::span<const CopyPiece> table, [[maybe_unused]] bool streaming) {
#ifdef __SSE2__
  constexpr uint64_t kTableBytesMin = uint64_t{4} << 20;
  uint64_t total = 0;
  for (const CopyPiece& piece : table) total += piece.bytes;
  if (total >= kTableBytesMin) {
    const auto copy = streaming ? copy_by_lines<true> : copy_by_lines<false>;
    for (size_t i = 0; i < table.size(); ++i)
      copy(table[i], table[std::min(i + 1, table.size() - 1)]);
    return _mm_sfence();
  }
#endif
  for (const CopyPiece& piece : table) std::memcpy(piece.to, piece.from, piece.bytes);
}
}  // namespace terrace
