// The policy of "KVCache Cache in the Wild" (USENIX ATC 2025): requests are in
// categories by type and turn. In each category the time until a block is used again is taken as
// exponential. The block that is least likely to be used soon leaves first; of equal ones, the
// later one of a prompt. Only the oldest block of each category is considered.
#include <algorithm>
#include <array>
#include <cmath>

#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/list_policy.h"

namespace terrace {
namespace {

class WorkloadAware final : public ListPolicy {
 public:
  explicit WorkloadAware(uint64_t capacity) : ListPolicy(capacity, kCategories) {}

 private:
  static constexpr uint32_t kTurns = 16;
  static constexpr uint32_t kTypes = 8;
  static constexpr uint32_t kCategories = kTurns * kTypes;
  static constexpr double kSoonSeconds = 100;
  static constexpr double kFirstGapSeconds = 300;  // of a category before its first return

  struct Category {
    double uses = 0;
    double returns = 0;   // blocks that were used again
    double waited_s = 0;  // sum of the times until then
  };
  struct Block {
    double time_s = 0;
    uint32_t category = 0;
    uint32_t place = 0;
    uint32_t uses = 0;
    uint32_t turn = 0;   // of its last request; 0: never used
    bool ended = false;  // it was the last full block of its last request
  };

  void begin(const BlockRequest& request, size_t used) override {
    ListPolicy::begin(request, used);
    now_s_ = std::max(now_s_, request.time_s);
    for (const uint32_t block : request.blocks) {
      if (block >= blocks_.size()) blocks_.resize(2 * size_t{block} + 1);
    }
    const uint32_t turn = turn_of(request);
    category_ = std::min(turn - 1, kTurns - 1) * kTypes + std::min(request.category, kTypes - 1);
    const uint64_t full = request.input_tokens / request.block_tokens;
    for (uint32_t place = 0; place < request.blocks.size(); ++place) {
      Block& block = blocks_[request.blocks[place]];
      if (block.turn != 0) {
        Category& before = categories_[block.category];
        before.returns += 1;
        before.waited_s += now_s_ - block.time_s;
      }
      categories_[category_].uses += 1;
      block = {now_s_, category_, place, block.uses + 1, turn, place + 1 == full};
    }
  }
  /// As the trace says. Without it: a request that continues the whole prompt of another one is the
  /// next turn.
  uint32_t turn_of(const BlockRequest& request) const {
    if (request.turn > 0) return static_cast<uint32_t>(std::min<int64_t>(request.turn, kTurns));
    uint32_t turn = 1;
    for (const uint32_t number : request.blocks) {
      const Block& block = blocks_[number];
      if (block.turn == 0) break;
      const bool continues = block.ended && block.uses <= block.turn;  // else it is a template
      turn = continues ? block.turn + 1 : 1;
    }
    return turn;
  }
  void hit(uint32_t block, size_t) override { lists_.move(category_, block); }
  void miss(uint32_t block, size_t) override {
    if (full()) evict();
    enter(block);
    lists_.add(category_, block);
  }
  /// The chance that a block of the category is used soon.
  double chance(uint32_t category, double age_s) const {
    const Category& its = categories_[category];
    const double gap_s = its.returns > 0 ? its.waited_s / its.returns : kFirstGapSeconds;
    const double rate = (its.returns + 1) / (its.uses + 2) / std::max(gap_s, 1e-3);
    return std::exp(-rate * age_s) * (1 - std::exp(-rate * kSoonSeconds));
  }
  void evict() {
    uint32_t victim = kNoBlock;
    double least = 0;
    for (uint32_t category = 0; category < kCategories; ++category) {
      const uint32_t block = oldest_free(category);
      if (block == kNoBlock) continue;
      const double soon = chance(category, now_s_ - blocks_[block].time_s);
      const bool later = victim != kNoBlock && blocks_[block].place > blocks_[victim].place;
      if (victim != kNoBlock && soon > least) continue;
      if (victim != kNoBlock && soon == least && !later) continue;
      victim = block;
      least = soon;
    }
    lists_.remove(victim);
    leave(victim);
  }
  std::array<Category, kCategories> categories_{};
  std::vector<Block> blocks_;
  uint32_t category_ = 0;  // of the current request
  double now_s_ = 0;
};
}  // namespace

std::unique_ptr<BlockPolicy> make_workload_aware(uint64_t capacity) {
  return std::make_unique<WorkloadAware>(capacity);
}
}  // namespace terrace
