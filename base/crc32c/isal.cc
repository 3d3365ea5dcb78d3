// CRC32C by ISA-L, which selects AVX-512, AVX, SSE4.2 or tables at run time.
#include <isa-l/crc.h>

#include <algorithm>
#include <cstring>

#include "base/crc32c/variants.h"

namespace terrace {
namespace {

constexpr size_t kCopyPieceBytes = size_t{8} << 10;  // source and destination fill half an L1 cache

bool always_usable() {
  return true;
}

uint32_t isal_sum(const std::byte* from, size_t count, uint32_t state) {
  constexpr size_t kSliceBytes = size_t{1} << 30;  // ISA-L takes the length as an int
  // ISA-L's prototype lacks const; the function does not write.
  auto* at = const_cast<unsigned char*>(reinterpret_cast<const unsigned char*>(from));
  while (count > 0) {
    const size_t bytes = std::min(count, kSliceBytes);
    state = ::crc32_iscsi(at, static_cast<int>(bytes), state);
    at += bytes;
    count -= bytes;
  }
  return state;
}

/// Copy and CRC take turns. There is no way around the caches, because the CRC reads the copy.
uint32_t isal_copy(std::byte* to, const std::byte* from, size_t count, uint32_t state, bool,
                   const std::byte*) {
  while (count > 0) {
    const size_t bytes = std::min(count, kCopyPieceBytes);
    std::memcpy(to, from, bytes);
    state = isal_sum(to, bytes, state);
    to += bytes;
    from += bytes;
    count -= bytes;
  }
  return state;
}
}  // namespace

void add_isal_variant(std::vector<Crc32cVariant>* all) {
  all->push_back({"isa-l", always_usable, isal_sum, isal_copy});
}
}  // namespace terrace
