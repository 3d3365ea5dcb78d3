// The common part of the policies that evict only the ends of prompts: a block without another
// block after it. Of these it evicts the one with the lowest score.
#pragma once
#include "tools/evaluation/sim/baselines/score_queue.h"

namespace terrace {

/// Each block follows the one before it in the last request that used it. So the blocks of the
/// current request never follow others, and there is always an end to evict.
class LeafPolicy : public BlockPolicy {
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
  struct Node {
    double score = 0;
    uint32_t parent = kNoBlock;
    uint32_t children = 0;  // blocks in the cache that follow this one
  };
  void count_at_parent(uint32_t block, int change);
  std::vector<Node> nodes_;
  ScoreQueue ends_;  // without those of the current request
  std::span<const uint32_t> used_;
};
}  // namespace terrace
