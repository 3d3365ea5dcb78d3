// Evicts the objects first that save the least recomputation for their bytes. Value = expected uses
// per second (reuse_model.h) x seconds to recompute x importance / bytes.
//
// A chunk of a prefix is useless without the one before it, so it stays as long as one that follows
// it (prefix_tree.h).
// Objects with similar use and density (within a factor of two) are in one list, in the order of
// their last use. Only the oldest object of each list is considered. So the cost of finding a
// victim depends on the number of these lists and of objects in use, not on the number of objects.
// When all candidates are in use, the other objects are evicted too, the least recently used first.
// Thread-confined.
#pragma once
#include <array>
#include <memory>
#include <unordered_map>
#include <unordered_set>
#include <utility>

#include "storage/policy/eviction_policy.h"
#include "storage/policy/lru_lists.h"
#include "storage/policy/prefix_tree.h"
#include "storage/policy/reuse_model.h"
#include "storage/policy/use_records.h"

namespace terrace {

class ValuePolicy final : public EvictionPolicy, public PolicyHistory {
 public:
  /// `model` null: a GapHistogram.
  explicit ValuePolicy(std::unique_ptr<ReuseModel> model = nullptr) : records_(std::move(model)) {}
  void known(uint32_t id, const ObjectWorth& worth, Nanos now) override;
  PolicyHistory* history() override { return this; }
  bool recall(ReuseStats memory, Nanos taken) override {
    return records_.recall(std::move(memory), taken);
  }
  void known_again(uint32_t id, const ObjectWorth& worth, Nanos now) override;
  void recall_over() override;
  std::optional<ReuseStats> remember_step(UseScan* scan) const override {
    return records_.remember_step(scan);
  }
  void forgotten(uint32_t id) override;
  void used(uint32_t id, Nanos now) override;
  void reweigh(uint32_t id, float factor) override;
  void follows(uint32_t id, uint32_t parent) override;
  void entered(Tier tier, uint32_t list, uint32_t id) override;
  void left(Tier tier, uint32_t id) override;
  void walk(Tier tier, uint32_t list, Nanos now,
            const std::function<Visit(uint32_t id)>& visit) const override;
  double value(uint32_t id, Nanos now) const override;
  bool worth(uint32_t id, Tier tier, double price, Nanos now) const override;
  PolicyFacts facts(uint32_t id, Nanos now) const override;
  /// Whether an object that follows `id` is in `tier` or in a faster one. Then `id` is worth its
  /// space there, whatever its own value.
  bool needed(Tier tier, uint32_t id) const { return tree_.children(tier, id) > 0; }
  uint64_t size(Tier tier, uint32_t list) const override;
  uint64_t memory_bytes() const override;

 private:
  static constexpr uint32_t kDensityClasses = 20;
  static constexpr uint32_t kClasses = GapHistogram::kClasses * kDensityClasses;

  struct List {
    uint64_t size = 0;
    std::array<uint32_t, kClasses> of_class{};  // copies
  };
  struct TierState {
    mutable LruLists order;                    // copies by list and class
    std::unordered_map<uint32_t, List> lists;  // lists that have copies
  };

  TierState& state(Tier tier) { return tiers_[static_cast<size_t>(tier)]; }
  const TierState& state(Tier tier) const { return tiers_[static_cast<size_t>(tier)]; }
  uint32_t class_of(uint32_t id) const;
  static uint64_t key_of(uint32_t list, uint32_t object_class);
  void link(Tier tier, uint32_t id);
  void unlink(Tier tier, uint32_t id, uint32_t its_class);
  void lost_child(uint32_t parent);
  void walk_rest(const TierState& there, uint32_t list,
                 const std::function<Visit(uint32_t id)>& visit,
                 const std::unordered_set<uint32_t>& shown) const;

  UseRecords records_;
  PrefixTree tree_;
  std::array<TierState, kTierCount> tiers_;
};
}  // namespace terrace
