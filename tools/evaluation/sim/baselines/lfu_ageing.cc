// Evicts the least frequently used block, with dynamic ageing (LFU-DA): the score of a block is its
// number of uses while it is here, plus the score of the last victim when it was used.
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/scored_policy.h"

namespace terrace {
namespace {

class LfuAgeing final : public ScoredPolicy {
 public:
  using ScoredPolicy::ScoredPolicy;

 private:
  double score(uint32_t block, size_t, bool was_here) override {
    if (block >= uses_.size()) uses_.resize(2 * size_t{block} + 1);
    uses_[block] = was_here ? uses_[block] + 1 : 1;
    return age_ + uses_[block];
  }
  void evicted(uint32_t, double score) override { age_ = score; }
  std::vector<uint32_t> uses_;
  double age_ = 0;
};
}  // namespace

std::unique_ptr<BlockPolicy> make_lfu_ageing(uint64_t capacity) {
  return std::make_unique<LfuAgeing>(capacity);
}
}  // namespace terrace
