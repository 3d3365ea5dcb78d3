#include "tools/evaluation/sim/node_policy_cache.h"

#include <algorithm>

#include "storage/policy/learned/learned_cache.h"

namespace terrace {
namespace {
constexpr uint32_t kOnlyList = 0;
}

void NodePolicyCache::begin(const BlockRequest& request, size_t used) {
  const std::chrono::duration<double> time(request.time_s);
  now_ = std::max(now_, std::chrono::duration_cast<Nanos>(time));
  block_tokens_ = request.block_tokens;
  used_ = request.blocks.first(used);
  policy_->requested(prompt_use(request, &names_));
}

void NodePolicyCache::hit(uint32_t block, size_t) {
  policy_->used(block, now_);
}

void NodePolicyCache::miss(uint32_t block, size_t place) {
  ObjectWorth worth;
  worth.name = LearnedCache::name_of(block);
  worth.bytes = static_cast<uint64_t>(block_tokens_ * saving_.kv_bytes_per_token);
  if (by_cost_) {
    worth.recompute_s =
        saving_.recompute_s(static_cast<double>(place) * block_tokens_, block_tokens_);
  }
  policy_->known(block, worth, now_);
  policy_->entered(Tier::dram, kOnlyList, block);
  enter(block);
}

/// Evicts what does not fit, as a node does to keep its watermark. New blocks compete like others.
void NodePolicyCache::end() {
  for (size_t i = 1; i < used_.size(); ++i) {
    if (used_[i] != used_[i - 1]) policy_->follows(used_[i], used_[i - 1]);
  }
  if (size() <= capacity()) return;
  std::vector<uint32_t> victims;
  policy_->walk(Tier::dram, kOnlyList, now_, [&](uint32_t id) {
    if (victims.size() == size() - capacity()) return EvictionPolicy::Visit::stop;
    victims.push_back(id);
    return EvictionPolicy::Visit::taken;
  });
  for (const uint32_t id : victims) {
    policy_->left(Tier::dram, id);
    policy_->forgotten(id);
    leave(id);
  }
}
}  // namespace terrace
