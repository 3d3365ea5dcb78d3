// Evicts the least recently used block that no other block follows.
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/leaf_policy.h"

namespace terrace {
namespace {

class LeafLru final : public LeafPolicy {
 public:
  using LeafPolicy::LeafPolicy;

 private:
  double score(uint32_t, size_t, bool) override { return static_cast<double>(++uses_); }
  uint64_t uses_ = 0;
};
}  // namespace

std::unique_ptr<BlockPolicy> make_leaf_lru(uint64_t capacity) {
  return std::make_unique<LeafLru>(capacity);
}
}  // namespace terrace
