// The bytes of extents, in object headers and in rows of the index. Pure functions.
#pragma once
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/bytes.h"
#include "storage/allocator/extent_map.h"

namespace terrace {

inline void encode_extents(std::span<const Extent> extents, ByteWriter* out) {
  for (const Extent& extent : extents) {
    out->u32(extent.block);
    out->u32(extent.packed());
  }
}

/// Replaces the contents of `extents`. Stops at the end of the input, and `in` is then not ok().
inline void decode_extents(ByteReader* in, size_t count, std::vector<Extent>* extents) {
  extents->clear();
  while (extents->size() < count && in->ok()) {
    const uint32_t block = in->u32();
    extents->push_back(Extent::unpack(block, in->u32()));
  }
}
}  // namespace terrace
