// A request for the blocks of a prompt, and what the node had of them. Value.
#pragma once
#include <array>
#include <cstdint>
#include <vector>

#include "base/chunk_key.h"
#include "storage/policy/learned/prompt_use.h"

namespace terrace {

/// What a lookup found.
struct FoundBlocks {
  uint32_t usable = 0;  // from the first one on: what the client can load
  uint32_t local = 0;   // of these, from the first one on, what tiers of this node have
  std::array<uint32_t, kTierCount> by_tier{};  // all that are there, by the fastest tier
  /// Above 1: the counts above are of runs with so many blocks, and those below of blocks.
  uint32_t run_blocks = 1;
  uint32_t asked_blocks = 0, usable_blocks = 0;
};

/// The objects of a prompt on one rank and in one KV cache group.
struct AskedPart {
  uint32_t objects = 0;
  bool trailing = false;  // a prefix needs only its last objects, so the others may not exist
  bool cold = false;      // they are the cold parts of other objects of the prompt
  bool tail = false;      // they come behind the first part
  PartKind kind = PartKind::other;
  uint32_t tokens = 0;  // of each object
  uint32_t first = 0;   // objects of its group before them; of checkpoints only
};

struct AskedPrompt {
  NamespaceId ns{};  // of the first part
  PromptUse use;     // `names`: of the first part, then those of `others`
  FoundBlocks found;
  std::vector<AskedPart> others{};  // none is empty
};

/// The number of a part's `objects` that lie within the first `some` of a prompt's `blocks`. The
/// parts of a prompt cover the same tokens, in objects of different sizes.
constexpr size_t objects_within(size_t some, size_t blocks, size_t objects) {
  return some * objects / blocks;
}
}  // namespace terrace
