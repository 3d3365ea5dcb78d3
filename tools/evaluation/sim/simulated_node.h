// The blocks of one node in the simulation of a cluster, with the eviction policy that a node runs.
// Blocks have the numbers of a CacheTrace. Thread-confined.
#pragma once
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <unordered_map>
#include <vector>

#include "cluster/pressure.h"
#include "storage/policy/learned/reuse_learner.h"
#include "storage/policy/policy_kind.h"
#include "tools/evaluation/sim/baselines/block_policy.h"

namespace terrace {

class SimulatedNode {
 public:
  /// `capacity`: in blocks; 0: the node never evicts.
  SimulatedNode(uint64_t capacity, PolicyKind kind);

  bool has(uint32_t block) const { return ids_.contains(block); }
  uint64_t size() const { return ids_.size(); }
  /// Null: the node never evicts.
  EvictionPolicy* policy() { return policy_.get(); }
  /// The policy must have one.
  ReuseLearner& learner() { return policy_->learning()->learner(); }

  /// The node learns from a request.
  void request(const BlockRequest& request);
  /// A client reads a block that the node has.
  void read(uint32_t block, double time_s);
  /// Adds the blocks of `prompt` from position `first` on that the node lacks, and returns their
  /// number. It uses the others. It may exceed its capacity until evict(). `weight`: as in
  /// ObjectWorth.
  uint32_t store(std::span<const uint32_t> prompt, size_t first, double time_s, float weight = 1);
  void evict(double time_s);
  /// For a prompt of which it lacks `blocks`. Nullopt: the node never evicts.
  std::optional<Pressure> pressure(double time_s, uint64_t blocks);

  /// For each block that no other one follows: the blocks that lead to it, and itself.
  std::vector<std::vector<uint32_t>> prompts() const;

 private:
  struct Object {
    uint32_t block = kNoBlock;  // kNoBlock: the id is free
    uint32_t parent = kNoBlock;
  };
  Nanos advance(double time_s);
  void add(Object object, float weight, Nanos now);

  uint64_t capacity_;
  bool by_lru_;
  PressureMeter meter_;
  std::unique_ptr<EvictionPolicy> policy_;
  std::unordered_map<uint32_t, uint32_t> ids_;  // by block
  std::vector<Object> objects_;                 // by id
  std::vector<uint32_t> free_ids_;
  Nanos now_{0};
};
}  // namespace terrace
