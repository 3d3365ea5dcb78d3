// An index id, or kNoEntry. Value.
#pragma once
#include <cstdint>

#include "storage/index/index.h"

namespace terrace {

/// kNoEntry has zero bytes. So a ChunkedArray of these grows without touching its memory, which
/// would block the loop of a large node.
class OptionalId {
 public:
  OptionalId() = default;
  explicit OptionalId(uint32_t id) : inverted_(~id) {}
  uint32_t get() const { return ~inverted_; }

 private:
  uint32_t inverted_ = ~kNoEntry;
};
}  // namespace terrace
