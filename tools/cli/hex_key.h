// Reads a key as ChunkKey::hex() writes it. Pure.
#pragma once
#include <charconv>
#include <cstdint>
#include <optional>
#include <string_view>

#include "base/chunk_key.h"

namespace terrace {

/// nullopt: the text is not 64 hex digits.
inline std::optional<ChunkKey> key_of_hex(std::string_view hex) {
  ChunkKey key;
  if (hex.size() != key.digest.size() * 2) return std::nullopt;
  for (size_t i = 0; i < key.digest.size(); ++i) {
    uint8_t value = 0;
    const char* const end = hex.data() + 2 * i + 2;
    if (std::from_chars(end - 2, end, value, 16).ptr != end) return std::nullopt;
    key.digest[i] = std::byte{value};
  }
  return key;
}
}  // namespace terrace
