// Goal: a table is copied exactly at any alignment, also if it is large enough to go past the
// caches. Method: random pieces with gaps between them, beside memcpy.
#include "kernels/engine/host_copy.h"

#include <gtest/gtest.h>

#include <vector>

#include "base/system/prng.h"

namespace terrace {
namespace {

TEST(HostCopy, copies_the_pieces_and_nothing_else) {
  for (const size_t size : {size_t{100'000}, size_t{6} << 20}) {
    Prng prng(size);
    std::vector<std::byte> from(size), to(size), right(size);
    prng.fill(from);
    std::vector<CopyPiece> table;
    for (size_t at = 0; at + 40'000 < size; at += table.back().bytes + prng.below(70)) {
      const uint64_t bytes = prng.below(prng.chance(50) ? 200 : 40'000);
      table.push_back({&to[at], &from[prng.below(size - bytes)], bytes});
      std::memcpy(&right[at], table.back().from, bytes);
    }
    for (const bool streaming : {false, true}) {
      std::memset(to.data(), 0, size);
      copy_on_host(table, streaming);
      EXPECT_EQ(std::memcmp(to.data(), right.data(), size), 0) << size << " " << streaming;
    }
  }
}
}  // namespace
}  // namespace terrace
