// The eviction policy that a node runs, as one cache of equal blocks.
#pragma once
#include <memory>

#include "storage/policy/baselines/block_policy.h"
#include "storage/policy/policy_kind.h"
#include "tools/evaluation/sim/saving_model.h"

namespace terrace {

class NodePolicyCache final : public BlockPolicy {
 public:
  /// `by_cost`: the policy is told how long it takes to compute each block.
  NodePolicyCache(uint64_t capacity, PolicyKind kind, bool by_cost)
      : BlockPolicy(capacity), policy_(make_policy(kind)), by_cost_(by_cost) {}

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
  std::vector<uint64_t> names_;
};
}  // namespace terrace
