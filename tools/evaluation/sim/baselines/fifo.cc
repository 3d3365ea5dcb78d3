// First in, first out: evicts the block that has been here for longest, whether it was used or not.
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/list_policy.h"

namespace terrace {
namespace {

class Fifo final : public ListPolicy {
 public:
  explicit Fifo(uint64_t capacity) : ListPolicy(capacity, 1) {}

 private:
  void hit(uint32_t, size_t) override {}
  void miss(uint32_t block, size_t) override { enter_newest(0, block); }
};
}  // namespace

std::unique_ptr<BlockPolicy> make_fifo(uint64_t capacity) {
  return std::make_unique<Fifo>(capacity);
}
}  // namespace terrace
