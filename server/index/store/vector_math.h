// The inner loops of the search. They use the widest instructions that the CPU has. Pure functions.
#pragma once
#include <cstddef>
#include <cstdint>
#include <new>
#include <span>
#include <utility>
#include <vector>

#include "base/system/prefetch.h"

namespace terrace::vectors {

/// Bits of each value of a query that is compared with binary codes.
inline constexpr size_t kQueryBits = 3;

/// Codes lie in groups of so many, word by word, so that one instruction works on all of a group.
inline constexpr size_t kCodeGroup = 8;
inline size_t place_of_word(size_t code, size_t word, size_t words) {
  return (code / kCodeGroup * words + word) * kCodeGroup + code % kCodeGroup;
}
inline size_t in_whole_groups(size_t codes) {
  return (codes + kCodeGroup - 1) / kCodeGroup * kCodeGroup;
}

/// A load that spans two cache lines takes twice as long.
template <class T>
struct LineAllocator {
  using value_type = T;
  static T* allocate(size_t count) {
    return static_cast<T*>(::operator new (count * sizeof(T), std::align_val_t{64}));
  }
  static void deallocate(T* items, size_t /*count*/) {
    ::operator delete (items, std::align_val_t{64});
  }
  bool operator==(const LineAllocator&) const = default;
};
template <class T>
using AlignedVector = std::vector<T, LineAllocator<T>>;

/// The last word of a code. Its bits are in the words before.
struct CodeFactors {
  float offset;
  float scale;
};

/// Gives each code the score offset + scale * (start - unit * distance). The distance is the sum
/// over b < kQueryBits of 2^b times the Hamming distance between the code's bits and plane b.
struct CodeScan {
  const uint64_t* planes;
  size_t plane_words;  // a code has one more
  float start;
  float unit;
  float bar;
};
/// A score, and the number of its code.
using ScoredCode = std::pair<float, uint32_t>;

struct VectorMath {
  float (*dot)(const float* a, const float* b, size_t size);
  /// out[i] = dot(a, four[i]).
  void (*dot4)(const float* a, const float* const* four, size_t size, float* out);
  /// Appends the codes with a score of `bar` or more. `codes` holds whole groups.
  void (*scan)(const CodeScan& scan, const uint64_t* codes, size_t count,
               std::vector<ScoredCode>* out);
};
/// All that this CPU can run, the fastest last.
std::span<const VectorMath> vector_math_variants();
inline const VectorMath& vector_math() {
  static const VectorMath fastest = vector_math_variants().back();
  return fastest;
}
inline float dot(const float* a, const float* b, size_t size) {
  return vector_math().dot(a, b, size);
}

/// out = a - b.
void subtract(const float* a, const float* b, std::span<float> out);

/// The number of values after rotate(): the next multiple of 64.
inline size_t rotated_size(size_t dimensions) {
  return (dimensions + 63) / 64 * 64;
}
/// A fixed pseudo-random rotation. It spreads the length of a vector over all values, so that each
/// sign says equally much. `out` has rotated_size() values.
void rotate(std::span<const float> vector, std::span<float> out);

/// Rounds (a - b) / step down to one of 2^bits levels around zero. Bit p of the level of value i
/// goes to plane p. `a` has a multiple of 64 values. Returns the sum of |a - b|.
float quantize(std::span<const float> a, const float* b, float step, size_t bits, uint64_t* planes);

inline void prefetch(const void* start, size_t bytes) {
  for (size_t at = 0; at < bytes; at += 64) prefetch_line(static_cast<const char*>(start) + at);
}
}  // namespace terrace::vectors
