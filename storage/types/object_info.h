// What a store knows of an object without reading its bytes.
#pragma once
#include <cstdint>

#include "base/chunk_key.h"

namespace terrace {

struct ObjectInfo {
  TierMask tiers = 0;     // tiers that can serve the object now
  uint32_t sections = 0;  // 0: only the shared tier has it, and its header was not read
  uint64_t logical_bytes = 0;
  uint64_t generation = 0;
  Durability durability = Durability::memory;
};
}  // namespace terrace
