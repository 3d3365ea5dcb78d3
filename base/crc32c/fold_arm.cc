// CRC32C for 64-bit ARM: by polynomial multiplication of 128-bit vectors, alone or beside the
// CRC32C instruction.
#include "base/crc32c/variants.h"

#if defined(__aarch64__)
#include <arm_acle.h>
#include <arm_neon.h>
#include <sys/auxv.h>

#include <algorithm>
#include <cstring>

#include "base/crc32c/polynomial.h"

namespace terrace::fold_arm {
namespace {

#define TERRACE_TARGET __attribute__((target("arch=armv8-a+crc+crypto")))
#define TERRACE_VECTOR TERRACE_TARGET __attribute__((always_inline)) static inline

struct Words {
  TERRACE_VECTOR uint64_t load(const std::byte* from) {
    uint64_t word = 0;
    std::memcpy(&word, from, sizeof(word));
    return word;
  }
  TERRACE_VECTOR uint64_t crc_of_8(uint64_t state, uint64_t word) {
    return __crc32cd(static_cast<uint32_t>(state), word);
  }
  TERRACE_VECTOR uint32_t crc_of_1(uint32_t state, uint8_t byte) { return __crc32cb(state, byte); }
  TERRACE_VECTOR void end_streaming() {}
  /// `factor`: from advance_by().
  TERRACE_VECTOR uint32_t advance(uint64_t state, uint32_t factor) {
    const poly128_t product = vmull_p64(state, factor);
    return __crc32cd(0, vgetq_lane_u64(vreinterpretq_u64_p128(product), 0));
  }
};

struct Vector {
  using Type = uint64x2_t;
  static constexpr size_t kBytes = 16;
  static constexpr size_t kWordsBesideStep = 2;

  TERRACE_VECTOR Type load(const std::byte* from) {
    return vreinterpretq_u64_u8(vld1q_u8(reinterpret_cast<const uint8_t*>(from)));
  }
  TERRACE_VECTOR void store(std::byte* to, Type value) {
    vst1q_u8(reinterpret_cast<uint8_t*>(to), vreinterpretq_u8_u64(value));
  }
  // The CPU itself notices long copies and bypasses its caches.
  TERRACE_VECTOR void stream(std::byte* to, Type value) { store(to, value); }
  TERRACE_VECTOR Type broadcast(const crc32c_math::FoldFactors& factors) {
    return vcombine_u64(vcreate_u64(factors.low), vcreate_u64(factors.high));
  }
  TERRACE_VECTOR Type add_state(Type value, uint32_t state) {
    return veorq_u64(value, vcombine_u64(vcreate_u64(state), vcreate_u64(0)));
  }
  TERRACE_VECTOR Type fold(Type sum, Type by, Type next) {
    const auto low = vmull_p64(vgetq_lane_u64(sum, 0), vgetq_lane_u64(by, 0));
    const auto high = vmull_high_p64(vreinterpretq_p64_u64(sum), vreinterpretq_p64_u64(by));
    return veorq_u64(veorq_u64(vreinterpretq_u64_p128(low), vreinterpretq_u64_p128(high)), next);
  }
};

#include "base/crc32c/fold.inc"

bool usable() {
  const unsigned long has = ::getauxval(AT_HWCAP);
  return (has & HWCAP_CRC32) != 0 && (has & HWCAP_PMULL) != 0;
}
}  // namespace
#undef TERRACE_VECTOR
#undef TERRACE_TARGET
}  // namespace terrace::fold_arm

namespace terrace {

void add_fold_arm_variants(std::vector<Crc32cVariant>* all) {
  all->push_back({"fold128", fold_arm::usable, fold_arm::sum, fold_arm::copy});
  all->push_back({"fold128+crc32", fold_arm::usable, fold_arm::sum_mixed, fold_arm::copy});
}
}  // namespace terrace
#else
namespace terrace {
void add_fold_arm_variants(std::vector<Crc32cVariant>*) {}
}  // namespace terrace
#endif
