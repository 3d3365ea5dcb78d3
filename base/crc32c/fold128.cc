// CRC32C by folding vectors of 128 bits, alone or beside the CRC32C instruction.
#include "base/crc32c/variants.h"

#if defined(__x86_64__)
#include <algorithm>
#include <cstring>

#include "base/crc32c/polynomial.h"
#include "base/crc32c/x86_words.h"

namespace terrace::fold128 {
namespace {

#define TERRACE_TARGET __attribute__((target("sse4.2,pclmul")))
#define TERRACE_VECTOR TERRACE_TARGET __attribute__((always_inline)) static inline

using Words = X86Words;

struct Vector {
  using Type = __m128i;
  static constexpr size_t kBytes = 16;
  static constexpr size_t kWordsBesideStep = 5;

  TERRACE_VECTOR Type load(const std::byte* from) {
    return _mm_loadu_si128(reinterpret_cast<const Type*>(from));
  }
  TERRACE_VECTOR void store(std::byte* to, Type value) {
    _mm_storeu_si128(reinterpret_cast<Type*>(to), value);
  }
  TERRACE_VECTOR void stream(std::byte* to, Type value) {
    _mm_stream_si128(reinterpret_cast<Type*>(to), value);
  }
  TERRACE_VECTOR Type broadcast(const crc32c_math::FoldFactors& factors) {
    return _mm_set_epi64x(static_cast<long long>(factors.high),
                          static_cast<long long>(factors.low));
  }
  TERRACE_VECTOR Type add_state(Type value, uint32_t state) {
    return _mm_xor_si128(value, _mm_cvtsi32_si128(static_cast<int>(state)));
  }
  TERRACE_VECTOR Type fold(Type sum, Type by, Type next) {
    return _mm_xor_si128(
        _mm_xor_si128(_mm_clmulepi64_si128(sum, by, 0x00), _mm_clmulepi64_si128(sum, by, 0x11)),
        next);
  }
};

#include "base/crc32c/fold.inc"

bool usable() {
  return __builtin_cpu_supports("sse4.2") != 0 && __builtin_cpu_supports("pclmul") != 0;
}
}  // namespace
#undef TERRACE_VECTOR
#undef TERRACE_TARGET
}  // namespace terrace::fold128

namespace terrace {

void add_fold128_variants(std::vector<Crc32cVariant>* all) {
  all->push_back({"fold128", fold128::usable, fold128::sum, fold128::copy});
  all->push_back({"fold128+crc32", fold128::usable, fold128::sum_mixed, fold128::copy});
}
}  // namespace terrace
#else
namespace terrace {
void add_fold128_variants(std::vector<Crc32cVariant>*) {}
}  // namespace terrace
#endif
