#include "base/crc32c/store_choice.h"

#if defined(__x86_64__)
#include <cpuid.h>
#include <immintrin.h>
#endif

#include <algorithm>
#include <cstdlib>
#include <span>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/crc32c/choice.h"

namespace terrace {
namespace {

constexpr const char* kStreaming = "streaming";
constexpr const char* kOrdinary = "ordinary";

#if defined(__x86_64__)
struct alignas(64) CacheLine {
  std::byte bytes[64];
};

bool has_fast_flush() {
  unsigned a = 0, b = 0, c = 0, d = 0;
  return __get_cpuid_count(7, 0, &a, &b, &c, &d) != 0 && (b & bit_CLFLUSHOPT) != 0;
}

/// Of a copy of the first half to the second. Like KV, neither is in a cache.
__attribute__((target("clflushopt"))) Nanos time_of_cold_copy(std::span<CacheLine> lines,
                                                              bool streaming) {
  const Crc32cVariant& variant = crc32c_choice().copy;
  for (CacheLine& line : lines) _mm_clflushopt(&line);
  _mm_mfence();
  const std::span<std::byte> bytes = std::as_writable_bytes(lines);
  const size_t half = bytes.size() / 2;
  const SystemClock clock;
  const Nanos begin = clock.now();
  variant.copy(&bytes[half], bytes.data(), half, 0, streaming, bytes.data());
  return clock.now() - begin;
}

bool choose_streaming() {
  if (const char* const wanted = std::getenv("TERRACE_STORES"); wanted != nullptr) {
    if (wanted == std::string_view(kStreaming)) return true;
    if (wanted == std::string_view(kOrdinary)) return false;
  }
  if (!has_fast_flush()) return true;  // older than Skylake and Zen
  constexpr size_t kLines = 8192;
  constexpr int kRounds = 6;
  // Ordinary stores must win clearly, because the probe ends before their lines are written back.
  constexpr double kOrdinaryTimeMax = 0.9;
  std::vector<CacheLine> lines(kLines);
  Nanos streaming = Nanos::max(), ordinary = Nanos::max();
  for (int round = 0; round < kRounds; ++round) {
    streaming = std::min(streaming, time_of_cold_copy(lines, true));
    ordinary = std::min(ordinary, time_of_cold_copy(lines, false));
  }
  return ordinary > kOrdinaryTimeMax * streaming;
}
#else
bool choose_streaming() {
  return false;
}
#endif
}  // namespace

bool uses_streaming_stores() {
  static const bool streaming = choose_streaming();
  return streaming;
}

const char* name_of_stores() {
  return uses_streaming_stores() ? kStreaming : kOrdinary;
}
}  // namespace terrace
