// The score of Cache-Craft (SIGMOD 2025): how much computation a block has saved,
// where each use counts half as much after a while. The paper reduces the credit of a use by the
// share of tokens that must be computed again in another context; blocks of a prefix need none.
#include <cmath>

#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/baselines/scored_policy.h"

namespace terrace {
namespace {
constexpr double kHalfLifeSeconds = 600;

class CacheCraft final : public ScoredPolicy {
 public:
  using ScoredPolicy::ScoredPolicy;

 private:
  void begin(const BlockRequest& request, size_t used) override {
    ScoredPolicy::begin(request, used);
    half_lives_ = std::max(half_lives_, request.time_s / kHalfLifeSeconds);
  }
  /// log2 of the sum of 2^(time of a use). All scores fall at the same rate, so the order of two
  /// blocks changes only when one is used.
  double score(uint32_t block, size_t, bool was_here) override {
    if (block >= saved_.size()) saved_.resize(2 * size_t{block} + 1);
    const double before = was_here ? std::exp2(saved_[block] - half_lives_) : 0;
    saved_[block] = half_lives_ + std::log2(1 + before);
    return saved_[block];
  }
  std::vector<double> saved_;
  double half_lives_ = 0;  // the time
};
}  // namespace

std::unique_ptr<BlockPolicy> make_cache_craft(uint64_t capacity) {
  return std::make_unique<CacheCraft>(capacity);
}
}  // namespace terrace
