// Goal: every variant that this CPU can run gives the CRC32C by definition, and its copy stores all
// bytes and no other.
// Method: the definition, bit by bit, as reference; all short lengths at all positions in a cache
// line, and random large ones; guard bytes around the copies; a source that changes meanwhile.
#include "base/crc32c/variants.h"

#include <gtest/gtest.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cstdlib>
#include <string>
#include <thread>
#include <vector>

#include "base/crc32c/choice.h"
#include "base/system/prng.h"

namespace terrace {
namespace {

constexpr std::byte kCrcGuard{0xA5};
constexpr size_t kGuardBytes = 128;
constexpr size_t kLine = 64;

/// By definition: the remainder of a division by the polynomial, with reflected bits.
uint32_t add_bit_by_bit(uint32_t state, std::byte byte) {
  state ^= static_cast<uint32_t>(byte);
  for (int i = 0; i < 8; ++i) state = (state >> 1) ^ ((state & 1) != 0 ? 0x82F63B78u : 0);
  return state;
}

uint32_t state_of(std::span<const std::byte> bytes, uint32_t state) {
  for (const std::byte byte : bytes) state = add_bit_by_bit(state, byte);
  return state;
}

/// Copies to memory between guard bytes, `skew` bytes after the start of a cache line.
void expect_copied(const Crc32cVariant& variant, std::span<const std::byte> from, size_t skew,
                   bool streaming, uint32_t begin, uint32_t end) {
  std::vector<std::byte> memory(from.size() + 2 * kGuardBytes + kLine, kCrcGuard);
  const size_t to_line = kLine - reinterpret_cast<uintptr_t>(memory.data()) % kLine;
  const auto at = static_cast<ptrdiff_t>(kGuardBytes - kLine + to_line + skew);
  const auto to = memory.begin() + at;
  ASSERT_EQ(
      variant.copy(memory.data() + at, from.data(), from.size(), begin, streaming, from.data()),
      end);
  ASSERT_TRUE(std::equal(from.begin(), from.end(), to));
  const auto guards = [](auto first, auto last) {
    return std::all_of(first, last, [](std::byte b) { return b == kCrcGuard; });
  };
  ASSERT_TRUE(guards(memory.begin(), to));
  ASSERT_TRUE(guards(to + static_cast<ptrdiff_t>(from.size()), memory.end()));
}

TEST(Crc32cVariants, agree_with_the_definition_at_every_short_length_and_position) {
  constexpr size_t kLengthMax = 600;
  Prng prng(11);
  std::vector<std::byte> bytes(kLengthMax + kLine);
  prng.fill(bytes);
  for (const Crc32cVariant& variant : crc32c_variants()) {
    for (size_t skew = 0; skew < kLine; ++skew) {
      const auto begin = static_cast<uint32_t>(prng.next());
      uint32_t end = begin;
      for (size_t length = 0; length <= kLengthMax; ++length) {
        SCOPED_TRACE(std::string(variant.name) + " length=" + std::to_string(length) +
                     " skew=" + std::to_string(skew));
        const auto from = std::span<const std::byte>(bytes).subspan(skew, length);
        ASSERT_EQ(variant.sum(from.data(), length, begin), end);
        if (length % 7 == skew % 7) {
          expect_copied(variant, from, length % kLine, length % 2 == 0, begin, end);
        }
        end = add_bit_by_bit(end, bytes[skew + length]);
      }
    }
  }
}

TEST(Crc32cVariants, agree_with_the_definition_for_large_inputs_and_continue) {
  for (uint64_t seed = 0; seed < 24; ++seed) {
    Prng prng(seed);
    std::vector<std::byte> bytes(prng.below(seed % 2 == 0 ? 10'000 : 150'000) + 100);
    prng.fill(bytes);
    const auto from = std::span<const std::byte>(bytes).subspan(prng.below(100));
    const auto begin = static_cast<uint32_t>(prng.next());
    const uint32_t end = state_of(from, begin);
    const size_t cut = prng.below(from.size() + 1);
    for (const Crc32cVariant& variant : crc32c_variants()) {
      SCOPED_TRACE(std::string(variant.name) + " seed=" + std::to_string(seed));
      ASSERT_EQ(variant.sum(from.data(), from.size(), begin), end);
      const uint32_t first = variant.sum(from.data(), cut, begin);
      ASSERT_EQ(variant.sum(from.data() + cut, from.size() - cut, first), end);
      for (const bool streaming : {false, true}) {
        expect_copied(variant, from, prng.below(kLine), streaming, begin, end);
      }
    }
  }
}

/// Memory with two addresses. Another process could change shared memory like this.
struct TwiceMapped {
  static constexpr size_t kBytes = size_t{64} << 10;
  explicit TwiceMapped(int file) {
    EXPECT_EQ(::ftruncate(file, kBytes), 0);
    for (void*& each : address) {
      each = ::mmap(nullptr, kBytes, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
      EXPECT_NE(each, MAP_FAILED);
    }
  }
  ~TwiceMapped() {
    for (void* each : address) ::munmap(each, kBytes);
  }
  void* address[2]{};
};

TEST(Crc32cVariants, sum_what_they_stored_while_the_source_changes) {
  const int file = ::memfd_create("changing", 0);
  ASSERT_GE(file, 0);
  {
    const TwiceMapped memory(file);
    std::atomic<bool> over = false;
    std::thread peer([&] {
      auto* const words = static_cast<volatile uint64_t*>(memory.address[1]);
      for (uint64_t i = 0; !over; ++i) words[i * 5 % (TwiceMapped::kBytes / 8)] = i;
    });
    std::vector<std::byte> into(TwiceMapped::kBytes);
    for (const Crc32cVariant& variant : crc32c_variants()) {
      for (int i = 0; i < 20; ++i) {
        const auto* const from = static_cast<const std::byte*>(memory.address[0]);
        const uint32_t end = variant.copy(into.data(), from, into.size(), 0, i % 2 == 0, from);
        EXPECT_EQ(end, variant.sum(into.data(), into.size(), 0)) << variant.name;
      }
    }
    over = true;
    peer.join();
  }
  ::close(file);
}

TEST(Crc32cChoice, is_a_variant_of_this_cpu_and_was_measured) {
  const std::vector<Crc32cVariant> variants = crc32c_variants();
  const auto has = [&variants](const Crc32cVariant& wanted) {
    return std::any_of(variants.begin(), variants.end(),
                       [&](const Crc32cVariant& each) { return each.sum == wanted.sum; });
  };
  const Crc32cChoice choice = choose_crc32c(variants);
  EXPECT_TRUE(has(choice.sum));
  EXPECT_TRUE(has(choice.copy));
  EXPECT_GT(choice.sum_gb_per_s, 0);
  EXPECT_STREQ(choose_crc32c({variants.front()}).copy.name, variants.front().name);
}
}  // namespace
}  // namespace terrace
