// Compares what this node's cache hits with what an LRU cache of its size would hit, and one of
// twice its size. Objects leave the node in LRU order, except while the learned order
// leads (storage/policy/guard/policy_guard.h). Thread-confined.
#pragma once
#include "storage/catalog/catalog_observer.h"
#include "storage/index/index.h"
#include "storage/policy/guard/policy_guard.h"
#include "storage/policy/guard/shadow_feed.h"
#include "storage/types/shadow_gains.h"
#include "storage/types/store_metrics.h"

namespace terrace {

class EvictionGuard final : public CatalogObserver {
 public:
  /// All outlive the guard.
  struct Parts {
    PolicyLearning* learning;  // null: the policy has only one order
    const Index* index;
    StoreMetrics* metrics;
    const Clock* clock;
  };
  explicit EvictionGuard(const Parts& parts);
  /// Puts the recovered objects into the shadow caches, so that the first request does not wait for
  /// that. The metrics must have the capacities of the tiers.
  void start();
  /// As ChunkStore::requested(). The policy already knows of the request.
  ShadowGains requested(const PromptUse& prompt, size_t found);
  /// The store had no room for a put.
  void refused(uint64_t name, uint64_t bytes);
  // As in PolicyGuard.
  double lead() const { return guard_.lead(); }
  void set_fleet_lead(double lead) { guard_.set_fleet_lead(lead); }

  void object_added(uint32_t id, const ObjectFacts& facts) override;
  void object_evicted(uint32_t id) override { evicted_ = id; }
  void object_unlinked(uint32_t id) override;

 private:
  void resize_shadows();
  bool caused_gap(const PromptUse& prompt, size_t found) const;
  void judge(const SampledHits& hits);
  double now_s() const { return std::chrono::duration<double>(parts_.clock->now()).count(); }

  const Parts parts_;
  ShadowFeed shadows_;
  PolicyGuard guard_;
  uint32_t evicted_ = kNoEntry;  // it will be unlinked next
};
}  // namespace terrace
