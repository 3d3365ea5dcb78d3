// 2Q: new blocks enter a queue of a quarter of the cache. Only a
// block that returns after it left this queue enters the main list, which evicts the least recently
// used block.
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/list_policy.h"

namespace terrace {
namespace {

class TwoQueue final : public ListPolicy {
 public:
  explicit TwoQueue(uint64_t capacity)
      : ListPolicy(capacity, kLists),
        in_(std::max<uint64_t>(1, capacity / 4)),
        gone_(std::max<uint64_t>(1, capacity / 2)) {}

 private:
  enum List : uint32_t { kIn, kMain, kGone, kLists };

  void hit(uint32_t block, size_t) override {
    if (lists_.in(kMain, block)) lists_.move(kMain, block);
  }
  void miss(uint32_t block, size_t) override {
    if (full()) evict();
    const bool returns = lists_.in(kGone, block);
    if (returns) lists_.remove(block);
    enter(block);
    lists_.add(returns ? kMain : kIn, block);
  }
  void evict() {
    const bool wants_in = lists_.size(kIn) > in_;
    uint32_t victim = oldest_free(wants_in ? kIn : kMain);
    if (victim == kNoBlock) victim = oldest_free(wants_in ? kMain : kIn);
    leave(victim);
    if (lists_.in(kMain, victim)) return lists_.remove(victim);
    lists_.move(kGone, victim);
    if (lists_.size(kGone) > gone_) lists_.remove(lists_.oldest(kGone));
  }
  const uint64_t in_;
  const uint64_t gone_;
};
}  // namespace

std::unique_ptr<BlockPolicy> make_two_queue(uint64_t capacity) {
  return std::make_unique<TwoQueue>(capacity);
}
}  // namespace terrace
