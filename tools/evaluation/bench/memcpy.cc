#include "tools/evaluation/bench/memcpy.h"

#if defined(__x86_64__)
#include <emmintrin.h>
#endif

#include <atomic>
#include <cstring>
#include <thread>

#include "base/limits.h"
#include "base/system/copy_crc32c.h"

namespace terrace {
namespace {
/// As base/crc32c/fold.inc, which stores past the caches only on x86.
void copy_past_caches(std::byte* to, std::span<const std::byte> from) {
#if defined(__x86_64__)
  constexpr size_t kLineBytes = 64;
  constexpr size_t kAheadBytes = 2048;
  for (size_t line = 0; line < from.size(); line += kLineBytes) {
    if (line + kAheadBytes < from.size()) __builtin_prefetch(&from[line + kAheadBytes]);
#pragma GCC unroll 4
    for (size_t at = 0; at < kLineBytes; at += sizeof(__m128i)) {
      _mm_stream_si128(reinterpret_cast<__m128i*>(to + line + at),
                       _mm_loadu_si128(reinterpret_cast<const __m128i*>(&from[line + at])));
    }
  }
  _mm_sfence();
#else
  std::memcpy(to, from.data(), from.size());
#endif
}

void copy_piece(std::byte* to, std::span<const std::byte> piece, CopyKind kind) {
  if (kind == CopyKind::library) std::memcpy(to, piece.data(), piece.size());
  if (kind == CopyKind::streaming) copy_past_caches(to, piece);
  for (size_t at = 0; kind == CopyKind::verifying && at < piece.size(); at += kCrcUnitBytes) {
    (void)copy_with_crc32c(to + at, piece.subspan(at, kCrcUnitBytes), 0, true);
  }
}
}  // namespace

Figure copy_for(Nanos duration, std::span<const std::byte> from, std::span<std::byte> into,
                CopyKind kind) {
  const Stopwatch watch;
  std::atomic<uint64_t> bytes = 0;
  const auto copy = [&](uint64_t first) {
    // Each thread has every second piece, so that no two threads write the same memory.
    for (uint64_t at = first; first < from.size() && watch.elapsed() < duration; bytes += kMiB) {
      copy_piece(&into[at], from.subspan(at, kMiB), kind);
      at = at + 2 * kMiB < from.size() ? at + 2 * kMiB : first;
    }
  };
  std::thread second(copy, kMiB);
  copy(0);
  second.join();
  return watch.figure(bytes);
}
}  // namespace terrace
