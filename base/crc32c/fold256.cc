// CRC32C by folding vectors of 256 bits, alone or beside the CRC32C instruction.
#include "base/crc32c/variants.h"

#if defined(__x86_64__)
#include <algorithm>
#include <cstring>

#include "base/crc32c/polynomial.h"
#include "base/crc32c/x86_words.h"

namespace terrace::fold256 {
namespace {

#define TERRACE_TARGET __attribute__((target("avx2,vpclmulqdq,pclmul,sse4.2")))
#define TERRACE_VECTOR TERRACE_TARGET __attribute__((always_inline)) static inline

using Words = X86Words;

struct Vector {
  using Type = __m256i;
  static constexpr size_t kBytes = 32;
  static constexpr size_t kWordsBesideStep = 5;

  TERRACE_VECTOR Type load(const std::byte* from) {
    return _mm256_loadu_si256(reinterpret_cast<const Type*>(from));
  }
  TERRACE_VECTOR void store(std::byte* to, Type value) {
    _mm256_storeu_si256(reinterpret_cast<Type*>(to), value);
  }
  TERRACE_VECTOR void stream(std::byte* to, Type value) {
    _mm256_stream_si256(reinterpret_cast<Type*>(to), value);
  }
  TERRACE_VECTOR Type broadcast(const crc32c_math::FoldFactors& factors) {
    const auto low = static_cast<long long>(factors.low);
    const auto high = static_cast<long long>(factors.high);
    return _mm256_set_epi64x(high, low, high, low);
  }
  TERRACE_VECTOR Type add_state(Type value, uint32_t state) {
    return _mm256_xor_si256(value,
                            _mm256_zextsi128_si256(_mm_cvtsi32_si128(static_cast<int>(state))));
  }
  TERRACE_VECTOR Type fold(Type sum, Type by, Type next) {
    return _mm256_xor_si256(_mm256_xor_si256(_mm256_clmulepi64_epi128(sum, by, 0x00),
                                             _mm256_clmulepi64_epi128(sum, by, 0x11)),
                            next);
  }
};

#include "base/crc32c/fold.inc"

bool usable() {
  return __builtin_cpu_supports("avx2") != 0 && __builtin_cpu_supports("vpclmulqdq") != 0 &&
         __builtin_cpu_supports("pclmul") != 0 && __builtin_cpu_supports("sse4.2") != 0;
}
}  // namespace
#undef TERRACE_VECTOR
#undef TERRACE_TARGET
}  // namespace terrace::fold256

namespace terrace {

void add_fold256_variants(std::vector<Crc32cVariant>* all) {
  all->push_back({"fold256", fold256::usable, fold256::sum, fold256::copy});
  all->push_back({"fold256+crc32", fold256::usable, fold256::sum_mixed, fold256::copy});
}
}  // namespace terrace
#else
namespace terrace {
void add_fold256_variants(std::vector<Crc32cVariant>*) {}
}  // namespace terrace
#endif
