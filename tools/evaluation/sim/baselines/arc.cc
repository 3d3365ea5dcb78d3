// ARC (Megiddo and Modha, FAST 2003): one list of blocks that were used once and one of those that
// were used more often, each in the order of their last use. The names of evicted blocks decide how
// the cache is shared between the two.
#include <algorithm>

#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/list_policy.h"

namespace terrace {
namespace {

class Arc final : public ListPolicy {
 public:
  explicit Arc(uint64_t capacity) : ListPolicy(capacity, kLists) {}

 private:
  enum List : uint32_t { kOnce, kOften, kOnceGone, kOftenGone, kLists };

  void hit(uint32_t block, size_t) override { lists_.move(kOften, block); }
  void miss(uint32_t block, size_t) override {
    const auto once_gone = static_cast<double>(lists_.size(kOnceGone));
    const auto often_gone = static_cast<double>(lists_.size(kOftenGone));
    const auto all = static_cast<double>(capacity());
    if (lists_.in(kOnceGone, block)) {
      once_ = std::min(all, once_ + std::max(1.0, often_gone / once_gone));
      return come_back(block, false);
    }
    if (lists_.in(kOftenGone, block)) {
      once_ = std::max(0.0, once_ - std::max(1.0, once_gone / often_gone));
      return come_back(block, true);
    }
    forget();
    if (full()) replace(false);
    enter(block);
    lists_.add(kOnce, block);
  }
  void come_back(uint32_t block, bool was_often) {
    lists_.remove(block);
    if (full()) replace(was_often);
    enter(block);
    lists_.add(kOften, block);
  }
  /// Keeps at most as many names as the cache has blocks, and in `kOnce` together with them too.
  void forget() {
    const uint64_t once = lists_.size(kOnce) + lists_.size(kOnceGone);
    const uint64_t names = lists_.size(kOnceGone) + lists_.size(kOftenGone);
    if (once >= capacity() && lists_.size(kOnceGone) > 0) {
      lists_.remove(lists_.oldest(kOnceGone));
    } else if (names >= capacity() && lists_.size(kOftenGone) > 0) {
      lists_.remove(lists_.oldest(kOftenGone));
    }
  }
  void replace(bool for_often) {
    const auto size = static_cast<double>(lists_.size(kOnce));
    const bool wants_once = size > 0 && (size > once_ || (for_often && size == once_));
    uint32_t victim = oldest_free(wants_once ? kOnce : kOften);
    if (victim == kNoBlock) victim = oldest_free(wants_once ? kOften : kOnce);
    leave(victim);
    lists_.move(lists_.in(kOnce, victim) ? kOnceGone : kOftenGone, victim);
  }
  double once_ = 0;  // how many blocks kOnce should have
};
}  // namespace

std::unique_ptr<BlockPolicy> make_arc(uint64_t capacity) {
  return std::make_unique<Arc>(capacity);
}
}  // namespace terrace
