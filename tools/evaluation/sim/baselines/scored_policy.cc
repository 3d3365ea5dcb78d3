#include "tools/evaluation/sim/baselines/scored_policy.h"

namespace terrace {

void ScoredPolicy::begin(const BlockRequest& request, size_t used) {
  for (const uint32_t block : request.blocks.first(used)) {
    if (queue_.has(block)) queue_.remove(block);
  }
}

void ScoredPolicy::hit(uint32_t block, size_t place) {
  used_.emplace_back(block, score(block, place, true));
}

void ScoredPolicy::miss(uint32_t block, size_t place) {
  if (full()) {
    const ScoreQueue::Entry victim = queue_.lowest();
    queue_.remove(victim.block);
    leave(victim.block);
    evicted(victim.block, victim.score);
  }
  enter(block);
  used_.emplace_back(block, score(block, place, false));
}

void ScoredPolicy::end() {
  for (const auto& [block, score] : used_) {
    if (queue_.has(block)) queue_.remove(block);  // the request has the block twice
    queue_.add(block, score);
  }
  used_.clear();
}
}  // namespace terrace
