// The ways to compute a CRC32C, each with a twin that also copies the bytes. choice.h finds the
// fastest ones for this CPU. Thread-safe.
#pragma once
#include <cstddef>
#include <cstdint>
#include <vector>

namespace terrace {

/// `state` and the results are CRCs without the complements at start and end.
struct Crc32cVariant {
  const char* name;
  /// Whether this CPU has the instructions. The other functions may be called only then.
  bool (*usable)();
  uint32_t (*sum)(const std::byte* from, size_t count, uint32_t state);
  /// Copies the bytes to `to`, which must not overlap them, and returns the CRC of what it stored,
  /// even if another thread changes the source meanwhile. `streaming`: bypasses the caches.
  /// `next`: the source of the next copy, which this one may prefetch.
  uint32_t (*copy)(std::byte* to, const std::byte* from, size_t count, uint32_t state,
                   bool streaming, const std::byte* next);
};

/// Those that this CPU can run. ISA-L's is always the first.
std::vector<Crc32cVariant> crc32c_variants();

// The files of the variants add theirs to `all`, if they are for this architecture.
void add_isal_variant(std::vector<Crc32cVariant>* all);
void add_fold128_variants(std::vector<Crc32cVariant>* all);
void add_fold256_variants(std::vector<Crc32cVariant>* all);
void add_fold512_variants(std::vector<Crc32cVariant>* all);
void add_fold_arm_variants(std::vector<Crc32cVariant>* all);
}  // namespace terrace
