// SIEVE (Zhang et al., NSDI 2024): a hand moves from the oldest block to the newest. It evicts the
// first block that was not used since it last came by, and leaves all blocks where they are.
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/block_lists.h"

namespace terrace {
namespace {

class Sieve final : public BlockPolicy {
 public:
  using BlockPolicy::BlockPolicy;

 private:
  void hit(uint32_t block, size_t) override { used_[block] = true; }
  void miss(uint32_t block, size_t) override {
    if (full()) evict();
    enter(block);
    queue_.add(0, block);
    if (block >= used_.size()) used_.resize(2 * size_t{block} + 1);
    used_[block] = false;
  }
  void evict() {
    uint32_t at = hand_ == kNoBlock ? queue_.oldest(0) : hand_;
    while (used_[at] || pinned(at)) {
      if (!pinned(at)) used_[at] = false;
      at = queue_.newer(at);
      if (at == kNoBlock) at = queue_.oldest(0);
    }
    hand_ = queue_.newer(at);
    queue_.remove(at);
    leave(at);
  }
  BlockLists queue_{1};
  std::vector<bool> used_;
  uint32_t hand_ = kNoBlock;  // kNoBlock: at the oldest block
};
}  // namespace

std::unique_ptr<BlockPolicy> make_sieve(uint64_t capacity) {
  return std::make_unique<Sieve>(capacity);
}
}  // namespace terrace
