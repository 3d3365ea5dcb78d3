// The key of a chunk's cold part (docs/engines/compression.md). Pure.
#pragma once
#include <cstddef>
#include <string_view>

#include "base/chunk_key.h"

namespace terrace {

/// The hot part, or the whole chunk, has the chunk's own key. That is a digest, so no other object
/// has the result as its key.
inline ChunkKey cold_key(ChunkKey chunk) {
  constexpr std::string_view kMask = "coldpart";
  for (size_t i = 0; i < kMask.size(); ++i) chunk.digest[i] ^= static_cast<std::byte>(kMask[i]);
  return chunk;
}
}  // namespace terrace
