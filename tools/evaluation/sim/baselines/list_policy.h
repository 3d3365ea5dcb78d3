// The common part of the policies that keep their blocks in lists.
#pragma once
#include "tools/evaluation/sim/baselines/block_lists.h"

namespace terrace {

class ListPolicy : public BlockPolicy {
 protected:
  ListPolicy(uint64_t capacity, uint32_t lists) : BlockPolicy(capacity), lists_(lists) {}
  void begin(const BlockRequest&, size_t) override { lists_.forget_passed(); }
  /// The oldest block of a list that the current request does not use; kNoBlock: there is none.
  uint32_t oldest_free(uint32_t list) {
    return lists_.oldest_free(list, [this](uint32_t block) { return pinned(block); });
  }

  /// Adds the block as the newest of `list`. A full cache evicts the oldest one there for it.
  void enter_newest(uint32_t list, uint32_t block) {
    if (full()) {
      const uint32_t victim = oldest_free(list);
      lists_.remove(victim);
      leave(victim);
    }
    enter(block);
    lists_.add(list, block);
  }

  BlockLists lists_;
};
}  // namespace terrace
