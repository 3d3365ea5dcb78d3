#include "tools/evaluation/sim/baselines/leaf_policy.h"

#include <algorithm>

namespace terrace {

void LeafPolicy::count_at_parent(uint32_t block, int change) {
  const uint32_t parent = nodes_[block].parent;
  if (parent == kNoBlock) return;
  nodes_[parent].children += static_cast<uint32_t>(change);
  if (pinned(parent) || !has(parent)) return;
  if (nodes_[parent].children == 0) {
    ends_.add(parent, nodes_[parent].score);
  } else if (ends_.has(parent)) {
    ends_.remove(parent);
  }
}

void LeafPolicy::begin(const BlockRequest& request, size_t used) {
  used_ = request.blocks.first(used);
  for (const uint32_t block : used_) {
    if (block >= nodes_.size()) nodes_.resize(2 * size_t{block} + 1);
    if (ends_.has(block)) ends_.remove(block);
  }
  // From the end, so that a block that the request has twice follows what is before its first use.
  for (size_t place = used; place-- > 0;) {
    const uint32_t block = used_[place];
    if (has(block)) count_at_parent(block, -1);
    nodes_[block].parent = place == 0 ? kNoBlock : used_[place - 1];
    if (has(block)) count_at_parent(block, +1);
  }
}

void LeafPolicy::hit(uint32_t block, size_t place) {
  nodes_[block].score = score(block, place, true);
}

void LeafPolicy::miss(uint32_t block, size_t place) {
  if (full()) {
    const ScoreQueue::Entry victim = ends_.lowest();
    ends_.remove(victim.block);
    leave(victim.block);
    count_at_parent(victim.block, -1);
    evicted(victim.block, victim.score);
  }
  enter(block);
  count_at_parent(block, +1);
  nodes_[block].score = score(block, place, false);
}

void LeafPolicy::end() {
  for (size_t place = used_.size(); place-- > 0;) {
    const uint32_t block = used_[place];
    if (nodes_[block].children == 0 && !ends_.has(block)) ends_.add(block, nodes_[block].score);
  }
}
}  // namespace terrace
