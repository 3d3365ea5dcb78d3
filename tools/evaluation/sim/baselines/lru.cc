// Evicts the least recently used block (LRU).
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/list_policy.h"

namespace terrace {
namespace {

class Lru final : public ListPolicy {
 public:
  explicit Lru(uint64_t capacity) : ListPolicy(capacity, 1) {}

 private:
  void hit(uint32_t block, size_t) override { lists_.move(0, block); }
  void miss(uint32_t block, size_t) override { enter_newest(0, block); }
};
}  // namespace

std::unique_ptr<BlockPolicy> make_lru(uint64_t capacity) {
  return std::make_unique<Lru>(capacity);
}
}  // namespace terrace
