// CRC32C by folding vectors of 512 bits, alone or beside the CRC32C instruction.
#include "base/crc32c/variants.h"

#if defined(__x86_64__)
#include <algorithm>
#include <cstring>

#include "base/crc32c/polynomial.h"
#include "base/crc32c/x86_words.h"

namespace terrace::fold512 {
namespace {

#define TERRACE_TARGET __attribute__((target("avx512f,avx512bw,avx512dq,vpclmulqdq,pclmul,sse4.2")))
#define TERRACE_VECTOR TERRACE_TARGET __attribute__((always_inline)) static inline

using Words = X86Words;

struct Vector {
  using Type = __m512i;
  static constexpr size_t kBytes = 64;
  static constexpr size_t kWordsBesideStep = 3;

  TERRACE_VECTOR Type load(const std::byte* from) { return _mm512_loadu_si512(from); }
  TERRACE_VECTOR void store(std::byte* to, Type value) { _mm512_storeu_si512(to, value); }
  TERRACE_VECTOR void stream(std::byte* to, Type value) {
    _mm512_stream_si512(reinterpret_cast<Type*>(to), value);
  }
  TERRACE_VECTOR Type broadcast(const crc32c_math::FoldFactors& factors) {
    const auto low = static_cast<long long>(factors.low);
    const auto high = static_cast<long long>(factors.high);
    return _mm512_set_epi64(high, low, high, low, high, low, high, low);
  }
  TERRACE_VECTOR Type add_state(Type value, uint32_t state) {
    return _mm512_xor_si512(value,
                            _mm512_zextsi128_si512(_mm_cvtsi32_si128(static_cast<int>(state))));
  }
  TERRACE_VECTOR Type fold(Type sum, Type by, Type next) {
    return _mm512_ternarylogic_epi64(_mm512_clmulepi64_epi128(sum, by, 0x00),
                                     _mm512_clmulepi64_epi128(sum, by, 0x11), next,
                                     0x96);  // xor of the three
  }
};

#include "base/crc32c/fold.inc"

bool usable() {
  return __builtin_cpu_supports("avx512f") != 0 && __builtin_cpu_supports("avx512bw") != 0 &&
         __builtin_cpu_supports("avx512dq") != 0 && __builtin_cpu_supports("vpclmulqdq") != 0 &&
         __builtin_cpu_supports("pclmul") != 0 && __builtin_cpu_supports("sse4.2") != 0;
}
}  // namespace
#undef TERRACE_VECTOR
#undef TERRACE_TARGET
}  // namespace terrace::fold512

namespace terrace {

void add_fold512_variants(std::vector<Crc32cVariant>* all) {
  all->push_back({"fold512", fold512::usable, fold512::sum, fold512::copy});
  all->push_back({"fold512+crc32", fold512::usable, fold512::sum_mixed, fold512::copy});
}
}  // namespace terrace
#else
namespace terrace {
void add_fold512_variants(std::vector<Crc32cVariant>*) {}
}  // namespace terrace
#endif
