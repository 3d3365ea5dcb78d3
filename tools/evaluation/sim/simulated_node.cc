#include "tools/evaluation/sim/simulated_node.h"

#include <algorithm>
#include <unordered_set>

#include "tools/evaluation/sim/node_policy_cache.h"

namespace terrace {
namespace {
constexpr uint32_t kSimulatedList = 0;
constexpr uint64_t kSimulatedBlockBytes = 1 << 20;  // equal for all, so any size will do
}  // namespace

SimulatedNode::SimulatedNode(uint64_t capacity, PolicyKind kind)
    : capacity_(capacity),
      by_lru_(kind == PolicyKind::lru),
      policy_(capacity == 0 ? nullptr : make_policy(kind)) {}

Nanos SimulatedNode::advance(double time_s) {
  const std::chrono::duration<double> time(time_s);
  return now_ = std::max(now_, std::chrono::duration_cast<Nanos>(time));
}

void SimulatedNode::request(const BlockRequest& request) {
  if (policy_ != nullptr) learn_request(request, policy_.get());
}

void SimulatedNode::read(uint32_t block, double time_s) {
  if (policy_ != nullptr) policy_->used(ids_.at(block), advance(time_s));
}

void SimulatedNode::add(Object object, float weight, Nanos now) {
  if (free_ids_.empty()) {
    free_ids_.push_back(static_cast<uint32_t>(objects_.size()));
    objects_.emplace_back();
  }
  const uint32_t id = free_ids_.back();
  free_ids_.pop_back();
  objects_[id] = object;
  ids_.emplace(object.block, id);
  if (policy_ == nullptr) return;
  policy_->known(
      id, {.name = name_of_block(object.block), .bytes = kSimulatedBlockBytes, .weight = weight},
      now);
  policy_->entered(Tier::dram, kSimulatedList, id);
}

uint32_t SimulatedNode::store(std::span<const uint32_t> prompt, size_t first, double time_s,
                              float weight) {
  const Nanos now = advance(time_s);
  uint32_t added = 0;
  for (size_t i = prompt.size(); i-- > first;) {
    if (has(prompt[i])) continue;
    add({prompt[i], i == 0 ? kNoBlock : prompt[i - 1]}, weight, now);
    ++added;
  }
  if (policy_ == nullptr) return added;
  // The blocks that the node had are used after the new ones, so that LRU evicts from the end.
  for (size_t i = prompt.size(); i-- > 0;) {
    if (!has(prompt[i])) continue;
    policy_->used(ids_.at(prompt[i]), now);
    if (i > 0 && prompt[i] != prompt[i - 1] && has(prompt[i - 1])) {
      policy_->follows(ids_.at(prompt[i]), ids_.at(prompt[i - 1]));
    }
  }
  return added;
}

std::optional<Pressure> SimulatedNode::pressure(double time_s, uint64_t blocks) {
  if (policy_ == nullptr) return std::nullopt;
  const Nanos now = advance(time_s);
  Pressure its = meter_.at(static_cast<double>(size()) / static_cast<double>(capacity_), now);
  if (its.has_room || by_lru_ || size() == 0) return its;
  const auto victims =
      first_victims(*policy_, Tier::dram, kSimulatedList, now, priced_victims(blocks, size()));
  double sum = 0;
  for (const uint32_t id : victims) sum += policy_->value(id, now);
  its.price = sum / static_cast<double>(victims.size());
  return its;
}

void SimulatedNode::evict(double time_s) {
  if (policy_ == nullptr || size() <= capacity_) return;
  const uint64_t excess = size() - capacity_;
  meter_.evicted(static_cast<double>(excess) / static_cast<double>(capacity_), advance(time_s));
  for (const uint32_t id :
       first_victims(*policy_, Tier::dram, kSimulatedList, advance(time_s), excess)) {
    policy_->left(Tier::dram, id);
    policy_->forgotten(id);
    ids_.erase(objects_[id].block);
    objects_[id] = {};
    free_ids_.push_back(id);
  }
}

std::vector<std::vector<uint32_t>> SimulatedNode::prompts() const {
  std::unordered_set<uint32_t> followed;
  for (const Object& object : objects_) followed.insert(object.parent);
  std::vector<std::vector<uint32_t>> all;
  for (const Object& end : objects_) {
    if (end.block == kNoBlock || followed.contains(end.block)) continue;
    std::vector<uint32_t>& prompt = all.emplace_back();
    // A trace may have a block before and after another one, so the parents may form a cycle.
    std::unordered_set<uint32_t> seen;
    for (uint32_t block = end.block; has(block) && seen.insert(block).second;) {
      prompt.push_back(block);
      block = objects_[ids_.at(block)].parent;
    }
    std::reverse(prompt.begin(), prompt.end());
  }
  return all;
}
}  // namespace terrace
