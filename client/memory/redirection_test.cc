// Goal: bytes that a transport stores through a redirection end where the copies would have brought
// them. Method: random copies and destinations, beside a store into the buffer and real copies.
#include "client/memory/redirection.h"

#include <gtest/gtest.h>

#include <cstring>

#include "base/system/prng.h"

namespace terrace {
namespace {

TEST(Redirection, equals_a_store_into_the_buffer_and_then_the_copies) {
  constexpr size_t kBytes = 1000, kLongest = 40;
  for (uint64_t seed = 1; seed <= 200; ++seed) {
    Prng prng(seed);
    std::vector<std::byte> memory(3 * kBytes), payload(kBytes);  // the buffer, then the targets
    prng.fill(payload);
    const auto gap = [&prng] { return prng.chance(50) ? 0 : prng.below(kLongest); };
    std::vector<CopyPiece> copies;
    for (size_t at = gap(), to = kBytes; at + kLongest < kBytes;
         at += copies.back().bytes + gap()) {
      copies.push_back({&memory[to], &memory[at], 1 + prng.below(kLongest)});
      to += copies.back().bytes + prng.below(2);
    }
    std::vector<iovec> destinations;
    for (size_t at = gap(); at + 3 * kLongest < kBytes; at += destinations.front().iov_len + gap())
      destinations.insert(destinations.begin(), {&memory[at], 1 + prng.below(3 * kLongest)});
    const auto store = [&](const std::vector<iovec>& into) {
      std::memset(memory.data(), 0, memory.size());
      const std::byte* from = payload.data();
      for (const iovec& each : into) {
        std::memcpy(each.iov_base, from, each.iov_len);
        from += each.iov_len;
      }
    };
    store(redirect(destinations, copies));
    const std::vector<std::byte> redirected = memory;
    store(destinations);
    for (const CopyPiece& copy : copies) {
      std::memcpy(copy.to, copy.from, copy.bytes);
      std::memset(memory.data() + (copy.from - memory.data()), 0, copy.bytes);
    }
    ASSERT_TRUE(redirected == memory) << "seed " << seed;
  }
}
}  // namespace
}  // namespace terrace
