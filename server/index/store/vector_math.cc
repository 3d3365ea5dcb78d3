#include "server/index/store/vector_math.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <cstring>
#include <vector>

#include "base/system/prng.h"
#include "proto/index_limits.h"

#ifdef __x86_64__
#include <immintrin.h>
#endif

namespace terrace::vectors {
namespace {
using Floats4 = float __attribute__((vector_size(16)));
using Ints4 = int32_t __attribute__((vector_size(16)));

Floats4 load4(const float* from) {
  Floats4 values;
  std::memcpy(&values, from, sizeof values);
  return values;
}
void store4(float* to, Floats4 values) {
  std::memcpy(to, &values, sizeof values);
}

template <class Floats>
[[gnu::always_inline]] inline void add_product(Floats& sum, const float* a, const float* b) {
  Floats x;
  Floats y;
  std::memcpy(&x, a, sizeof x);
  std::memcpy(&y, b, sizeof y);
  sum += x * y;
}

/// The sum of the lanes, and of the products from `at` on.
template <class Floats>
[[gnu::always_inline]] inline float finish_dot(const Floats& lanes, const float* a, const float* b,
                                               size_t at, size_t size) {
  Floats4 parts[sizeof(Floats) / 16];
  std::memcpy(parts, &lanes, sizeof parts);
  Floats4 four = {};
#pragma GCC unroll 4
  for (const Floats4& part : parts) four += part;
  float sum = (four[0] + four[2]) + (four[1] + four[3]);
  for (; at < size; ++at) sum += a[at] * b[at];
  return sum;
}

template <class Floats>
[[gnu::always_inline]] inline float dot_with(const float* a, const float* b, size_t size) {
  constexpr size_t kLanes = sizeof(Floats) / sizeof(float);
  Floats sums[4] = {};
  size_t at = 0;
  for (; at + 4 * kLanes <= size; at += 4 * kLanes) {
#pragma GCC unroll 4
    for (size_t i = 0; i < 4; ++i) add_product(sums[i], a + at + i * kLanes, b + at + i * kLanes);
  }
  for (; at + kLanes <= size; at += kLanes) add_product(sums[0], a + at, b + at);
  const Floats lanes = (sums[0] + sums[1]) + (sums[2] + sums[3]);
  return finish_dot(lanes, a, b, at, size);
}

template <class Floats>
[[gnu::always_inline]] inline void dot4_with(const float* a, const float* const* four, size_t size,
                                             float* out) {
  constexpr size_t kLanes = sizeof(Floats) / sizeof(float);
  Floats sums[4] = {};
  size_t at = 0;
  for (; at + kLanes <= size; at += kLanes) {
#pragma GCC unroll 4
    for (size_t i = 0; i < 4; ++i) add_product(sums[i], a + at, four[i] + at);
  }
#pragma GCC unroll 4
  for (size_t i = 0; i < 4; ++i) {
    const Floats lanes = sums[i];
    out[i] = finish_dot(lanes, a, four[i], at, size);
  }
}

static_assert(kQueryBits == 3, "the Hamming loops name each plane");

/// The CPU's own prefetcher stops at the end of each page. The address may be past the codes.
[[gnu::always_inline]] inline void prefetch_ahead(const uint64_t* codes) {
  // NOLINTNEXTLINE(performance-no-int-to-ptr)
  __builtin_prefetch(reinterpret_cast<const void*>(reinterpret_cast<uintptr_t>(codes) + 4096));
}

[[gnu::always_inline]] inline void scan_by_words(const CodeScan& scan, const uint64_t* codes,
                                                 size_t count, std::vector<ScoredCode>* out) {
  const size_t words = scan.plane_words;
  const uint64_t* planes = scan.planes;
  for (size_t first = 0; first < count; first += kCodeGroup, codes += kCodeGroup) {
    int sums[kCodeGroup] = {};
    for (size_t w = 0; w < words; ++w, codes += kCodeGroup) {
      prefetch_ahead(codes);
#pragma GCC unroll 8
      for (size_t i = 0; i < kCodeGroup; ++i) {
        sums[i] += std::popcount(codes[i] ^ planes[w]) +
                   2 * std::popcount(codes[i] ^ planes[words + w]) +
                   4 * std::popcount(codes[i] ^ planes[2 * words + w]);
      }
    }
    prefetch_ahead(codes);
    for (size_t i = 0; i < std::min(kCodeGroup, count - first); ++i) {
      const auto [offset, scale] = std::bit_cast<CodeFactors>(codes[i]);
      const float score = offset + scale * (scan.start - scan.unit * static_cast<float>(sums[i]));
      if (score >= scan.bar) out->emplace_back(score, first + i);
    }
  }
}

#ifdef __x86_64__
using Floats8 = float __attribute__((vector_size(32)));
using Floats16 = float __attribute__((vector_size(64)));

[[gnu::target("avx2,fma")]] float dot_avx2(const float* a, const float* b, size_t size) {
  return dot_with<Floats8>(a, b, size);
}
[[gnu::target("avx2,fma")]] void dot4_avx2(const float* a, const float* const* four, size_t size,
                                           float* out) {
  dot4_with<Floats8>(a, four, size, out);
}
[[gnu::target("popcnt")]] void scan_popcnt(const CodeScan& scan, const uint64_t* codes,
                                           size_t count, std::vector<ScoredCode>* out) {
  scan_by_words(scan, codes, count, out);
}
[[gnu::target("avx512f")]] float dot_avx512(const float* a, const float* b, size_t size) {
  return dot_with<Floats16>(a, b, size);
}
[[gnu::target("avx512f")]] void dot4_avx512(const float* a, const float* const* four, size_t size,
                                            float* out) {
  dot4_with<Floats16>(a, four, size, out);
}
[[gnu::target("avx512f,avx512vpopcntdq")]] void scan_avx512(const CodeScan& scan,
                                                            const uint64_t* codes, size_t count,
                                                            std::vector<ScoredCode>* out) {
  const size_t words = scan.plane_words;
  for (size_t first = 0; first < count; first += kCodeGroup, codes += kCodeGroup) {
    __m512i sums[kQueryBits] = {};
    for (size_t w = 0; w < words; ++w, codes += kCodeGroup) {
      prefetch_ahead(codes);
      const __m512i group = _mm512_loadu_si512(codes);
#pragma GCC unroll 3
      for (size_t plane = 0; plane < kQueryBits; ++plane) {
        const auto word = static_cast<int64_t>(scan.planes[plane * words + w]);
        sums[plane] += _mm512_popcnt_epi64(group ^ _mm512_set1_epi64(word));
      }
    }
    prefetch_ahead(codes);
    const __m512i factors = _mm512_loadu_si512(codes);
    const __m256 offsets = _mm256_castsi256_ps(_mm512_maskz_cvtepi64_epi32(0xFF, factors));
    const __m256 scales = _mm256_castsi256_ps(_mm512_maskz_cvtepi64_epi32(0xFF, factors >> 32));
    const __m256 distances = _mm256_cvtepi32_ps(
        _mm512_maskz_cvtepi64_epi32(0xFF, sums[0] + (sums[1] << 1) + (sums[2] << 2)));
    const __m256 scores = offsets + scales * (scan.start - scan.unit * distances);
    if (_mm256_movemask_ps(_mm256_cmp_ps(scores, _mm256_set1_ps(scan.bar), _CMP_GE_OQ)) == 0)
      continue;
    for (size_t i = 0; i < std::min(kCodeGroup, count - first); ++i) {
      if (scores[i] >= scan.bar) out->emplace_back(static_cast<float>(scores[i]), first + i);
    }
  }
}
#endif

std::vector<VectorMath> find_variants() {
  std::vector<VectorMath> variants = {{dot_with<Floats4>, dot4_with<Floats4>, scan_by_words}};
#ifdef __x86_64__
  if (!__builtin_cpu_supports("avx2") || !__builtin_cpu_supports("fma")) return variants;
  variants.push_back({dot_avx2, dot4_avx2, scan_popcnt});
  if (__builtin_cpu_supports("avx512vpopcntdq")) {
    variants.push_back({dot_avx512, dot4_avx512, scan_avx512});
  }
#endif
  return variants;
}

/// Flips signs, then applies the Walsh-Hadamard transform. `size` is a power of two.
void mix(float* values, const float* signs, size_t size) {
  const float scale = 1 / std::sqrt(static_cast<float>(size));
  for (size_t at = 0; at < size; at += 4) {
    Floats4 v = load4(values + at) * load4(signs + at) * scale;
    v = __builtin_shufflevector(v, v, 1, 0, 3, 2) + v * Floats4{1, -1, 1, -1};
    store4(values + at, __builtin_shufflevector(v, v, 2, 3, 0, 1) + v * Floats4{1, 1, -1, -1});
  }
  size_t half = 4;
  for (; 4 * half <= size; half *= 4) {  // two steps at once
    for (size_t quad = 0; quad < size / 4; quad += 4) {
      float* first = values + quad + 3 * (quad & ~(half - 1));
      const Floats4 a = load4(first);
      const Floats4 b = load4(first + half);
      const Floats4 c = load4(first + 2 * half);
      const Floats4 d = load4(first + 3 * half);
      store4(first, (a + b) + (c + d));
      store4(first + half, (a - b) + (c - d));
      store4(first + 2 * half, (a + b) - (c + d));
      store4(first + 3 * half, (a - b) - (c - d));
    }
  }
  for (size_t at = 0; half < size && at < half; at += 4) {
    const Floats4 a = load4(values + at);
    const Floats4 b = load4(values + at + half);
    store4(values + at, a + b);
    store4(values + at + half, a - b);
  }
}
}  // namespace

std::span<const VectorMath> vector_math_variants() {
  static const std::vector<VectorMath> variants = find_variants();
  return variants;
}

void subtract(const float* a, const float* b, std::span<float> out) {
  size_t at = 0;
  for (; at + 4 <= out.size(); at += 4) store4(&out[at], load4(a + at) - load4(b + at));
  for (; at < out.size(); ++at) out[at] = a[at] - b[at];
}

void rotate(std::span<const float> vector, std::span<float> out) {
  constexpr size_t kRounds = 3;
  static const auto signs = [] {
    std::array<float, kRounds * kIndexDimensionsMax> made{};
    Prng prng(1);
    for (float& sign : made) sign = prng.chance(50) ? 1 : -1;
    return made;
  }();
  std::fill(std::copy(vector.begin(), vector.end(), out.begin()), out.end(), 0.0F);
  // The transform needs a power of two, so it takes the front and the back in turns.
  const size_t window = std::bit_floor(out.size());
  for (size_t round = 0; round < kRounds; ++round) {
    mix(out.data() + round % 2 * (out.size() - window), &signs[round * window], window);
  }
}

float quantize(std::span<const float> a, const float* b, float step, size_t bits,
               uint64_t* planes) {
  const size_t words = a.size() / 64;
  const auto middle = static_cast<float>(1 << (bits - 1));
  const Floats4 zero = {};
  const Floats4 top = zero + (2 * middle - 1);
  const float scale = 1 / step;
  Floats4 sum = {};
  for (size_t word = 0; word < words; ++word) {
    Ints4 levels[16];
    for (size_t i = 0; i < 16; ++i) {
      const Floats4 value = load4(&a[word * 64 + i * 4]) - load4(b + word * 64 + i * 4);
      sum += value < 0 ? -value : value;
      Floats4 level = value * scale + middle;
      level = level > zero ? level : zero;
      levels[i] = __builtin_convertvector(level < top ? level : top, Ints4);
    }
    for (size_t plane = 0; plane < bits; ++plane) {
      Ints4 lanes = {};  // 16 bits each; the order of the bits in a word is the same for all codes
      for (const Ints4& level : levels) lanes = lanes << 1 | (level >> static_cast<int>(plane) & 1);
      uint64_t packed = 0;
      for (int lane = 0; lane < 4; ++lane)
        packed = packed << 16 | static_cast<uint64_t>(lanes[lane]);
      planes[plane * words + word] = packed;
    }
  }
  return sum[0] + sum[1] + sum[2] + sum[3];
}
}  // namespace terrace::vectors
