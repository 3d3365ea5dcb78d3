// GDSF (Cherkasova, 1998): GreedyDual-Size with frequency. The score of a block is its
// number of uses x cost / size, plus the score of the last victim when it was used. Blocks have one
// size; the cost is the time to compute the block at its position.
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/scored_policy.h"

namespace terrace {
namespace {

class Gdsf final : public ScoredPolicy {
 public:
  using ScoredPolicy::ScoredPolicy;

 private:
  void begin(const BlockRequest& request, size_t used) override {
    ScoredPolicy::begin(request, used);
    block_tokens_ = request.block_tokens;
  }
  double score(uint32_t block, size_t place, bool was_here) override {
    if (block >= uses_.size()) uses_.resize(2 * size_t{block} + 1);
    uses_[block] = was_here ? uses_[block] + 1 : 1;
    return age_ + uses_[block] * block_cost(place, block_tokens_);
  }
  void evicted(uint32_t, double score) override { age_ = score; }
  std::vector<uint32_t> uses_;
  uint32_t block_tokens_ = 0;
  double age_ = 0;
};
}  // namespace

std::unique_ptr<BlockPolicy> make_gdsf(uint64_t capacity) {
  return std::make_unique<Gdsf>(capacity);
}
}  // namespace terrace
