// The objects that can hold a chunk. Pure.
#pragma once
#include <span>
#include <vector>

#include "base/cold_key.h"

namespace terrace {

/// The key of each chunk, and `with_cold` that of its cold part right after it. That order tells a
/// node whose cold part it is.
inline std::vector<ChunkKey> objects_of_chunks(std::span<const ChunkKey> chunks, bool with_cold) {
  std::vector<ChunkKey> objects;
  for (const ChunkKey& key : chunks) {
    objects.push_back(key);
    if (with_cold) objects.push_back(cold_key(key));
  }
  return objects;
}
}  // namespace terrace
