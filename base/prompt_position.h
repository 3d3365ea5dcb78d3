// Where an object stands in its prompt. Values.
#pragma once
#include <cstdint>

namespace terrace {

/// The numbers are part of the wire protocol and of the index.
enum class UnitKind : uint8_t {
  none = 0,        // the position is unknown
  block = 1,       // a single block
  run = 2,         // a run of blocks
  checkpoint = 3,  // a block of a window, or a state. It follows the unit at which it resumes
};
inline constexpr UnitKind kLastUnitKind = UnitKind::checkpoint;

/// A *unit* is the objects of all shards and KV cache groups for the same tokens. An engine can use
/// only a whole unit, and only with all units before it. A node therefore admits, places and evicts
/// them together. A wrong position costs hits, and never changes what a load returns.
struct PromptPosition {
  UnitKind kind = UnitKind::none;
  uint64_t unit = 0;    // a hash of the tokens up to its end, the same on all ranks; not 0
  uint64_t before = 0;  // the unit that it follows; 0: none, or unknown
  bool known() const { return kind != UnitKind::none; }
  bool operator==(const PromptPosition&) const = default;
};
}  // namespace terrace
