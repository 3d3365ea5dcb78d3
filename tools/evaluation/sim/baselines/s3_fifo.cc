// S3-FIFO (Yang et al., SOSP 2023): new blocks enter a small queue, a tenth of the cache. Those
// that are used there move to the main queue, and the others leave soon. A block that returns while
// its name is remembered enters the main queue directly.
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/list_policy.h"

namespace terrace {
namespace {

class S3Fifo final : public ListPolicy {
 public:
  S3Fifo(uint64_t capacity, uint8_t uses_to_stay)
      : ListPolicy(capacity, kLists),
        small_(std::max<uint64_t>(1, capacity / 10)),
        uses_to_stay_(uses_to_stay) {}

 private:
  enum List : uint32_t { kSmall, kMain, kGone, kLists };
  static constexpr uint8_t kUsesMax = 3;

  void hit(uint32_t block, size_t) override {
    if (uses_[block] < kUsesMax) ++uses_[block];
  }
  void miss(uint32_t block, size_t) override {
    while (full()) evict();
    const bool returns = lists_.in(kGone, block);
    if (returns) lists_.remove(block);
    enter(block);
    lists_.add(returns ? kMain : kSmall, block);
    if (block >= uses_.size()) uses_.resize(2 * size_t{block} + 1);
    uses_[block] = 0;
  }
  void evict() {
    const uint32_t small = oldest_free(kSmall);
    const uint32_t main = oldest_free(kMain);
    if (small != kNoBlock && (lists_.size(kSmall) >= small_ || main == kNoBlock)) {
      if (uses_[small] >= uses_to_stay_) {
        uses_[small] = 0;
        return lists_.move(kMain, small);
      }
      leave(small);
      lists_.move(kGone, small);
      if (lists_.size(kGone) > capacity() - small_) lists_.remove(lists_.oldest(kGone));
    } else if (uses_[main] > 0) {
      --uses_[main];
      lists_.move(kMain, main);
    } else {
      leave(main);
      lists_.remove(main);
    }
  }
  std::vector<uint8_t> uses_;
  const uint64_t small_;
  const uint8_t uses_to_stay_;
};
}  // namespace

std::unique_ptr<BlockPolicy> make_s3_fifo(uint64_t capacity) {
  return std::make_unique<S3Fifo>(capacity, 2);
}
std::unique_ptr<BlockPolicy> make_s3_fifo_1(uint64_t capacity) {
  return std::make_unique<S3Fifo>(capacity, 1);
}
}  // namespace terrace
