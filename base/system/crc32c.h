// CRC32C (Castagnoli, RFC 3720 appendix B.4), and the seed for the CRC of a stored unit.
//
// base/crc32c/choice.h finds the fastest way on this CPU. Thread-safe.
#pragma once
#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "base/chunk_key.h"

namespace terrace {

/// CRC32C of `bytes`, continuing from `crc` (0 to start): crc32c(b, crc32c(a)) == crc32c(a + b).
uint32_t crc32c(std::span<const std::byte> bytes, uint32_t crc = 0);
inline uint32_t crc32c(std::string_view text, uint32_t crc = 0) {
  return crc32c(std::as_bytes(std::span(text.data(), text.size())), crc);
}
/// The same, computed from a table one byte at a time. Tests use it as reference.
uint32_t crc32c_by_table(std::span<const std::byte> bytes, uint32_t crc = 0);
/// The CRC32C of a + b, from the CRCs of a and b and the length of b. Multiplies crc_a by x^(8 *
/// b_bytes) modulo the polynomial; takes a few ns for each set bit of b_bytes, and 50 ns for
/// those from 128 KiB on.
uint32_t crc32c_join(uint32_t crc_a, uint32_t crc_b, uint64_t b_bytes);
/// The CRC32C of a + `zeros` zero bytes, from the CRC of a. Takes as long as crc32c_join().
uint32_t crc32c_append_zeros(uint32_t crc_a, uint64_t zeros);

/// The initial CRC of a unit. It depends on the key, section and unit number, so that a swapped or
/// stale extent fails the check. `offset_in_unit` is nonzero only for a part of a unit.
///   crc32c(key ‖ section u32le ‖ unit u32le [‖ offset_in_unit u32le when not 0])
uint32_t unit_crc_seed(const ChunkKey& key, uint32_t section, uint32_t unit,
                       uint32_t offset_in_unit = 0);
/// The CRC that is stored for a unit, or sent for a part of one.
inline uint32_t unit_crc(const ChunkKey& key, uint32_t section, uint32_t unit,
                         std::span<const std::byte> bytes, uint32_t offset_in_unit = 0) {
  return crc32c(bytes, unit_crc_seed(key, section, unit, offset_in_unit));
}
}  // namespace terrace
