// Belady's optimum, which knows the future: evicts the block whose next use is farthest
// away, and a new block too if that is the farthest. Of blocks with the same next use, the later
// one of a prompt leaves first, so it is optimal for prefix hits too. An upper bound for all
// others.
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/score_queue.h"

namespace terrace {
namespace {

class Belady final : public BlockPolicy {
 public:
  using BlockPolicy::BlockPolicy;

 private:
  void begin(const BlockRequest& request, size_t) override { next_ = request.next_request; }
  void hit(uint32_t block, size_t place) override {
    queue_.remove(block);
    queue_.add(block, score(place));
  }
  void miss(uint32_t block, size_t place) override {
    if (next_[place] == kNever) return;
    enter(block);
    queue_.add(block, score(place));
  }
  void end() override {
    while (size() > capacity()) {
      const uint32_t victim = queue_.lowest().block;
      queue_.remove(victim);
      leave(victim);
    }
  }
  /// Lower for a later next use, then for a later place.
  double score(size_t place) const {
    constexpr double kPlaces = 1 << 21;  // more than a request has blocks
    return -static_cast<double>(next_[place]) * kPlaces - static_cast<double>(place);
  }
  ScoreQueue queue_;
  std::span<const uint32_t> next_;
};
}  // namespace

std::unique_ptr<BlockPolicy> make_belady(uint64_t capacity) {
  return std::make_unique<Belady>(capacity);
}
}  // namespace terrace
