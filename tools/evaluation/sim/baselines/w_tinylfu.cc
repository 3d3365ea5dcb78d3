// W-TinyLFU (Einziger et al., 2017): new blocks pass a window of 1 % of the cache. A block that
// leaves the window enters the main part only if it was used more often than the block that would
// leave for it. All numbers of uses are halved regularly.
#include <algorithm>

#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/block_lists.h"

namespace terrace {
namespace {

/// Recent uses of each block, up to 15. A real cache estimates them with a sketch of a few bits per
/// block; exact numbers show what the policy can do.
class RecentUses {
 public:
  explicit RecentUses(uint64_t capacity) : uses_max_(kUsesPerBlock * capacity) {}
  void use(uint32_t block) {
    if (block >= counters_.size()) counters_.resize(2 * size_t{block} + 1);
    Counter& counter = counters_[block];
    counter = {halvings_, static_cast<uint8_t>(std::min(uses(block) + 1, 15))};
    if (++uses_ < uses_max_) return;
    uses_ = 0;
    ++halvings_;
  }
  int uses(uint32_t block) const {
    const Counter& counter = counters_[block];
    return counter.uses >> std::min(halvings_ - counter.halvings, 8U);
  }

 private:
  static constexpr uint64_t kUsesPerBlock = 10;  // until all numbers are halved
  struct Counter {
    uint32_t halvings = 0;  // when it was set
    uint8_t uses = 0;
  };
  std::vector<Counter> counters_;
  const uint64_t uses_max_;
  uint64_t uses_ = 0;
  uint32_t halvings_ = 0;
};

class WTinyLfu final : public BlockPolicy {
 public:
  explicit WTinyLfu(uint64_t capacity)
      : BlockPolicy(capacity),
        uses_(capacity),
        window_(std::max<uint64_t>(1, capacity / 100)),
        protected_((capacity - std::min(capacity, window_)) * 4 / 5) {}

 private:
  enum List : uint32_t { kWindow, kProbation, kProtected, kLists };

  void hit(uint32_t block, size_t) override {
    uses_.use(block);
    if (lists_.in(kWindow, block)) return lists_.move(kWindow, block);
    lists_.move(kProtected, block);
    if (lists_.size(kProtected) > protected_) lists_.move(kProbation, lists_.oldest(kProtected));
  }
  void miss(uint32_t block, size_t) override {
    uses_.use(block);
    enter(block);
    lists_.add(kWindow, block);
    while (lists_.size(kWindow) > window_) leave_window();
  }
  void leave_window() {
    const uint32_t block = lists_.oldest(kWindow);
    lists_.move(kProbation, block);
    if (size() <= capacity()) return;
    uint32_t other = lists_.oldest(kProbation);
    if (other == block) other = lists_.oldest(kProtected);
    const bool stays = other != kNoBlock && uses_.uses(block) > uses_.uses(other);
    const uint32_t victim = stays ? other : block;
    leave(victim);
    lists_.remove(victim);
  }
  BlockLists lists_{kLists};
  RecentUses uses_;
  const uint64_t window_;
  const uint64_t protected_;
};
}  // namespace

std::unique_ptr<BlockPolicy> make_w_tinylfu(uint64_t capacity) {
  return std::make_unique<WTinyLfu>(capacity);
}
}  // namespace terrace
