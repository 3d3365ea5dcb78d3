// The score of IMPRESS (FAST 2025): number of uses x the share of important tokens in
// the block. A trace does not say which tokens are important. Attention concentrates on the
// beginning of a prompt, so a block at position p counts 1 / (1 + p).
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/scored_policy.h"

namespace terrace {
namespace {

class Impress final : public ScoredPolicy {
 public:
  using ScoredPolicy::ScoredPolicy;

 private:
  double score(uint32_t block, size_t place, bool was_here) override {
    if (block >= uses_.size()) uses_.resize(2 * size_t{block} + 1);
    uses_[block] = was_here ? uses_[block] + 1 : 1;
    return uses_[block] / (1 + static_cast<double>(place));
  }
  std::vector<uint32_t> uses_;
};
}  // namespace

std::unique_ptr<BlockPolicy> make_impress(uint64_t capacity) {
  return std::make_unique<Impress>(capacity);
}
}  // namespace terrace
