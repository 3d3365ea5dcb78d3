// The eviction policy that a node runs, as one cache of equal blocks.
#pragma once
#include <memory>

#include "base/system/prng.h"
#include "storage/policy/policy_kind.h"
#include "tools/evaluation/sim/baselines/block_policy.h"
#include "tools/evaluation/sim/saving_model.h"

namespace terrace {

/// A block's name for a policy: uniform, like block_name().
inline uint64_t name_of_block(uint32_t block) {
  return Prng(block).next();
}
/// Does nothing if the policy does not learn from requests.
void learn_request(const BlockRequest& request, EvictionPolicy* policy);

class NodePolicyCache final : public BlockPolicy {
 public:
  /// `by_cost`: the policy is told how long it takes to compute each block.
  NodePolicyCache(uint64_t capacity, PolicyKind kind, bool by_cost)
      : BlockPolicy(capacity), policy_(make_policy(kind)), by_cost_(by_cost) {}
  EvictionPolicy& policy() { return *policy_; }

 private:
  void begin(const BlockRequest& request, size_t used) override;
  void hit(uint32_t block, size_t place) override;
  void miss(uint32_t block, size_t place) override;
  void end() override;

  const std::unique_ptr<EvictionPolicy> policy_;
  const bool by_cost_;
  const SavingModel saving_;
  Nanos now_{0};
  uint32_t block_tokens_ = 0;
  std::span<const uint32_t> used_;
};
}  // namespace terrace
