#include "storage/policy/learned/known_blocks.h"

#include <algorithm>
#include <bit>

#include "base/system/prefetch.h"

namespace terrace {
namespace {
constexpr double kRequestLateSeconds = 2;  // after the put that overtook it

/// Nothing is learned from a record without uses, so it makes room once its request is over.
bool is_spare(const KnownBlock& block, double time_s) {
  if (block.taken == 0) return true;
  const double needed_s = block.outlook.known() ? kSameRequestSeconds : kRequestLateSeconds;
  return block.uses == 0 && time_s - block.time_s() > needed_s;
}
}  // namespace

KnownBlocks::KnownBlocks(size_t blocks)
    : sets_(static_cast<uint32_t>(std::bit_ceil(std::max<size_t>(blocks, kWays)) / kWays)) {
  blocks_.reserve(sets_.count() * kWays);
  blocks_.grow_to(sets_.count() * kWays);
}

/// Names may be numbers in sequence.
uint64_t KnownBlocks::hash_of(uint64_t name) {
  return (name * 0x9E3779B97F4A7C15) >> 20;
}

KnownBlock* KnownBlocks::find(uint64_t name) {
  const uint32_t first = first_way(name);
  for (uint32_t way = 0; way < kWays; ++way) {
    KnownBlock& block = blocks_[first + way];
    if (block.name == name && block.taken == 1) return &block;
  }
  return nullptr;
}

void KnownBlocks::will_find(std::span<const uint64_t> names) const {
  for (const uint64_t name : names) {
    const uint32_t first = first_way(name);
    for (uint32_t way = 0; way < kWays; ++way) prefetch_line(&blocks_[first + way]);
  }
}

KnownBlock& KnownBlocks::add(uint64_t name, double time_s) {
  const uint32_t first = first_way(name);
  KnownBlock* oldest = &blocks_[first];
  for (uint32_t way = 0; way < kWays && oldest->taken == 1; ++way) {
    KnownBlock& block = blocks_[first + way];
    const bool spare = is_spare(block, time_s);
    const bool first_to_go =
        spare == is_spare(*oldest, time_s) ? block.ticks < oldest->ticks : spare;
    if (block.taken == 0 || first_to_go) oldest = &block;
  }
  *oldest = {};
  oldest->name = name;
  oldest->taken = 1;
  oldest->set_time(time_s);
  return *oldest;
}

void KnownBlocks::grow() {
  const uint32_t added = sets_.count();
  blocks_.grow_to((added + 1) * kWays);
  const uint32_t old = sets_.split();
  for (uint32_t way = 0; way < kWays; ++way) {
    KnownBlock& block = blocks_[old * kWays + way];
    if (block.taken == 0 || sets_.of(hash_of(block.name)) == old) continue;
    blocks_[added * kWays + way] = block;
    block = {};
  }
}
}  // namespace terrace
