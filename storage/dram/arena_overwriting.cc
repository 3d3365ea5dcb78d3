// Writes zeros over the arena's free space, and then over the unused end of each space. A space
// that is freed meanwhile gets its zeros in Arena::free().
#include <algorithm>
#include <cstring>

#include "base/limits.h"
#include "storage/dram/arena.h"
#include "storage/dram/arena_slab.h"

namespace terrace {
namespace {
constexpr uint32_t kZeroedBlocksMax = kMiB / ExtentMap::kBlockBytes;  // in one step
constexpr int kZeroedEndsMax = 64;
}  // namespace

Arena::Overwriting Arena::overwrite_some() {
  if (!overwriting_) return Overwriting::over;
  Position& at = *overwriting_;
  if (at.slab >= slabs_.size()) {
    if (at.swept) {
      overwriting_.reset();
      return Overwriting::over;
    }
    at = {.swept = true};
    ++sweeps_;
  } else if (slabs_[at.slab]->domain == kNoDomain) {  // its memory is new
    at = {at.swept, at.slab + 1};
  } else if (at.swept) {
    return zero_ends();
  } else {
    zero_free_run();
  }
  return Overwriting::goes_on;
}

void Arena::zero_free_run() {
  Position& position = *overwriting_;  // NOLINT(bugprone-unchecked-optional-access): by the caller
  const ExtentMap& map = slabs_[position.slab]->space;
  const uint64_t first = position.slab * slab_bytes_ / ExtentMap::kBlockBytes;
  const uint64_t next = position.next.value_or(first);
  if (next >= first + map.capacity_bytes() / ExtentMap::kBlockBytes) {
    position = {false, position.slab + 1};
    return;
  }
  const Extent run = map.free_run(next, kZeroedBlocksMax);
  std::memset(at(run.block), 0, run.bytes());
  position.next = std::max(next + 1, uint64_t{run.block} + run.blocks);
}

/// From the last space to the first, because the last one takes the place of one that is freed.
Arena::Overwriting Arena::zero_ends() {
  Position& position = *overwriting_;  // NOLINT(bugprone-unchecked-optional-access): by the caller
  const std::vector<ArenaSpace*>& spaces = slabs_[position.slab]->spaces;
  uint64_t& left = position.next.emplace(std::min(position.next.value_or(~0ULL), spaces.size()));
  for (int count = 0; count < kZeroedEndsMax && left > 0; ++count, --left) {
    ArenaSpace* const space = spaces[left - 1];
    if (space->filling_since_.value_or(sweeps_) != sweeps_) return Overwriting::waits;
    space->zero_from(space->bytes_);
  }
  if (left == 0) position = {true, position.slab + 1};
  return Overwriting::goes_on;
}
}  // namespace terrace
