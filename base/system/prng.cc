#include "base/system/prng.h"

#include <sys/random.h>

#include <bit>
#include <cerrno>
#include <cstring>

namespace terrace {

void Prng::fill(std::span<std::byte> out) {
  static_assert(std::endian::native == std::endian::little, "else the bytes differ");
  // A local state and copies of a constant size keep the loop in registers.
  Prng local = *this;
  std::byte* at = out.data();
  size_t left = out.size();
  for (; left >= sizeof(uint64_t); at += sizeof(uint64_t), left -= sizeof(uint64_t)) {
    const uint64_t word = local.next();
    std::memcpy(at, &word, sizeof(word));
  }
  *this = local;
  if (left == 0) return;
  const uint64_t word = next();
  std::memcpy(at, &word, left);
}

void secure_random(std::span<std::byte> out) {
  while (!out.empty()) {
    const ssize_t n = ::getrandom(out.data(), out.size(), 0);
    if (n < 0 && errno == EINTR) continue;
    TERRACE_CHECK(n > 0);  // fails only when the kernel has no getrandom
    out = out.subspan(static_cast<size_t>(n));
  }
}
}  // namespace terrace
