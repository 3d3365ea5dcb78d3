#include "tools/evaluation/sim/node_policy_cache.h"

#include <algorithm>

#include "storage/index/index.h"

namespace terrace {
namespace {
constexpr uint32_t kOnlyList = 0;
}

void learn_request(const BlockRequest& request, EvictionPolicy* policy) {
  if (policy->learning() == nullptr) return;
  std::vector<uint64_t> names;
  names.reserve(request.blocks.size());
  for (const uint32_t block : request.blocks) names.push_back(name_of_block(block));
  PromptUse prompt;
  prompt.time_s = request.time_s;
  prompt.category = request.category;
  prompt.turn = request.turn;
  prompt.session = request.session;
  prompt.input_tokens = request.input_tokens;
  prompt.output_tokens = request.output_tokens;
  prompt.block_tokens = request.block_tokens;
  prompt.names = names;
  policy->requested(prompt);
}

void NodePolicyCache::begin(const BlockRequest& request, size_t used) {
  const std::chrono::duration<double> time(request.time_s);
  now_ = std::max(now_, std::chrono::duration_cast<Nanos>(time));
  block_tokens_ = request.block_tokens;
  used_ = request.blocks.first(used);
  learn_request(request, policy_.get());
}

void NodePolicyCache::hit(uint32_t block, size_t) {
  policy_->used(block, now_);
}

void NodePolicyCache::miss(uint32_t block, size_t place) {
  ObjectWorth worth;
  worth.name = name_of_block(block);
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
  // A trace may have had this block behind others, which it would keep for ever.
  if (!used_.empty()) policy_->follows(used_[0], kNoEntry);
  for (size_t i = 1; i < used_.size(); ++i) {
    if (used_[i] != used_[i - 1]) policy_->follows(used_[i], used_[i - 1]);
  }
  if (size() <= capacity()) return;
  for (const uint32_t id :
       first_victims(*policy_, Tier::dram, kOnlyList, now_, size() - capacity())) {
    policy_->left(Tier::dram, id);
    policy_->forgotten(id);
    leave(id);
  }
}
}  // namespace terrace
