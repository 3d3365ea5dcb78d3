#include "base/system/crc32c.h"

#include <array>
#include <bit>
#include <cstring>
#include <utility>

#include "base/crc32c/choice.h"
#include "base/crc32c/polynomial.h"

namespace terrace {
namespace {

constexpr std::array<uint32_t, 256> make_table() {
  std::array<uint32_t, 256> table{};
  for (uint32_t i = 0; i < 256; ++i) {
    uint32_t c = i;
    for (int bit = 0; bit < 8; ++bit) c = crc32c_math::times_x(c);
    table[i] = c;
  }
  return table;
}
constexpr std::array<uint32_t, 256> kTable = make_table();

/// Item [k][i][v] is v << 4 * i after 2^k zero bytes. Appending zeros is linear, so eight lookups
/// replace a multiplication bit by bit.
using ZerosTable = std::array<std::array<uint32_t, 16>, 8>;
constexpr size_t kZerosTables = 17;  // up to the length of a unit
constexpr std::array<ZerosTable, kZerosTables> make_zeros_tables() {
  std::array<ZerosTable, kZerosTables> tables{};
  for (size_t k = 0; k < kZerosTables; ++k) {
    for (uint32_t at = 0; at < 8 * 16; ++at) {
      const uint32_t value = at % 16 << at / 16 * 4;
      tables[k][at / 16][at % 16] = crc32c_math::multiply(crc32c_math::kPowers[k + 3], value);
    }
  }
  return tables;
}
constexpr std::array<ZerosTable, kZerosTables> kZeros = make_zeros_tables();

/// As crc32c_math::append_zeros().
uint32_t after_zeros(uint32_t state, uint64_t bytes) {
  const uint64_t few = bytes % (uint64_t{1} << kZerosTables);
  for (uint64_t bits = few; bits != 0; bits &= bits - 1) {
    const ZerosTable& table = kZeros[static_cast<size_t>(std::countr_zero(bits))];
    const uint32_t before = std::exchange(state, 0);
    for (size_t i = 0; i < table.size(); ++i) state ^= table[i][before >> 4 * i & 15];
  }
  return crc32c_math::append_zeros(state, bytes - few);
}
}  // namespace

uint32_t crc32c_join(uint32_t crc_a, uint32_t crc_b, uint64_t b_bytes) {
  return after_zeros(crc_a, b_bytes) ^ crc_b;
}

uint32_t crc32c_append_zeros(uint32_t crc_a, uint64_t zeros) {
  return ~after_zeros(~crc_a, zeros);
}

uint32_t crc32c_by_table(std::span<const std::byte> bytes, uint32_t crc) {
  uint32_t c = ~crc;
  for (std::byte b : bytes) c = kTable[(c ^ static_cast<uint32_t>(b)) & 0xFF] ^ (c >> 8);
  return ~c;
}

uint32_t crc32c(std::span<const std::byte> bytes, uint32_t crc) {
  return ~crc32c_choice().sum.sum(bytes.data(), bytes.size(), ~crc);
}

uint32_t unit_crc_seed(const ChunkKey& key, uint32_t section, uint32_t unit,
                       uint32_t offset_in_unit) {
  std::array<std::byte, sizeof(ChunkKey) + 12> text{};
  std::memcpy(text.data(), key.digest.data(), sizeof(ChunkKey));
  size_t at = sizeof(ChunkKey);
  const auto put = [&](uint32_t value) {
    for (int i = 0; i < 4; ++i, value >>= 8) text[at++] = static_cast<std::byte>(value & 0xFF);
  };
  put(section);
  put(unit);
  if (offset_in_unit != 0) put(offset_in_unit);
  return crc32c(std::span(text).first(at));
}
}  // namespace terrace
