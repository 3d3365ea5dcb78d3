// The order in which the shared tier evicts segment files: prefix-aware LRU. Pure.
#pragma once
#include <cstdint>
#include <vector>

#include "storage/shared/segments/manifest.h"

namespace terrace {

struct RankedSegment {
  const SegmentRecord* record = nullptr;
  uint32_t used_s = 0;  // the last use of the file, or of one that follows it in a prompt
  uint32_t depth = 0;   // of its first unit in the prompt
};

/// The files of the manifest that have an index, the next victim first. The result points into the
/// manifest. The least recently used prompt loses its end first, so what stays is a prefix.
std::vector<RankedSegment> eviction_order(const Manifest& manifest);
}  // namespace terrace
