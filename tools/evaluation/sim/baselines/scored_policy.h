// The common part of the policies that give each block a score when it is used, and evict the block
// with the lowest one.
#pragma once
#include "tools/evaluation/sim/baselines/score_queue.h"

namespace terrace {

class ScoredPolicy : public BlockPolicy {
 public:
  using BlockPolicy::BlockPolicy;

 protected:
  /// The score of a block that the current request uses at `place`. `was_here`: it is a hit.
  virtual double score(uint32_t block, size_t place, bool was_here) = 0;
  virtual void evicted(uint32_t /*block*/, double /*score*/) {}
  void begin(const BlockRequest& request, size_t used) override;
  void hit(uint32_t block, size_t place) override;
  void miss(uint32_t block, size_t place) override;
  void end() override;

 private:
  ScoreQueue queue_;  // without the blocks of the current request
  std::vector<std::pair<uint32_t, double>> used_;
};
}  // namespace terrace
