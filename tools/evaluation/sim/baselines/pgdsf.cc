// PGDSF (RAGCache, TOCS 2026): GDSF for prefixes. The cost of a block is the mean over the
// requests that computed it: the time to compute all blocks that the request lacked, divided by
// their number. Only the end of a prefix may leave.
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/leaf_policy.h"

namespace terrace {
namespace {

class Pgdsf final : public LeafPolicy {
 public:
  using LeafPolicy::LeafPolicy;

 private:
  struct Use {
    uint32_t uses = 0;
    uint32_t computed = 0;
    double cost = 0;  // sum over the times it was computed
  };
  void begin(const BlockRequest& request, size_t used) override {
    LeafPolicy::begin(request, used);
    double cost = 0;
    uint32_t missing = 0;
    for (size_t place = 0; place < used; ++place) {
      const uint32_t block = request.blocks[place];
      if (block >= uses_.size()) uses_.resize(2 * size_t{block} + 1);
      if (has(block)) continue;
      cost += block_cost(place, request.block_tokens);
      ++missing;
    }
    cost_ = missing == 0 ? 0 : cost / missing;
  }
  double score(uint32_t block, size_t, bool was_here) override {
    Use& use = uses_[block];
    use.uses = was_here ? use.uses + 1 : 1;
    if (!was_here) {
      use.cost += cost_;
      ++use.computed;
    }
    return age_ + use.uses * use.cost / use.computed;
  }
  void evicted(uint32_t, double score) override { age_ = std::max(age_, score); }
  std::vector<Use> uses_;
  double cost_ = 0;  // of a missing block of the current request
  double age_ = 0;
};
}  // namespace

std::unique_ptr<BlockPolicy> make_pgdsf(uint64_t capacity) {
  return std::make_unique<Pgdsf>(capacity);
}
}  // namespace terrace
