// Compares what this node's cache hits with what an LRU cache of its size would hit, and one of
// twice its size. If a learned policy does worse than LRU, the node evicts in LRU order until the
// policy leads again (storage/policy/guard/policy_guard.h). Thread-confined.
#pragma once
#include "storage/catalog/catalog_observer.h"
#include "storage/catalog/store_parts.h"
#include "storage/policy/guard/policy_guard.h"
#include "storage/policy/guard/shadow_feed.h"
#include "storage/types/shadow_gains.h"

namespace terrace {

class EvictionGuard final : public CatalogObserver {
 public:
  explicit EvictionGuard(StoreParts& store)
      : store_(store),
        shadows_(store.policy->learning() != nullptr ? &store.policy->learning()->learner()
                                                     : nullptr) {}
  /// As ChunkStore::requested(). The policy already knows of the request.
  ShadowGains requested(const PromptUse& prompt, size_t found);
  /// The store had no room for a put.
  void refused(uint64_t name, uint64_t bytes);

  void object_added(uint32_t id, const ObjectFacts& facts) override;
  void object_evicted(uint32_t id) override { evicted_ = id; }
  void object_unlinked(uint32_t id) override;

 private:
  bool caused_gap(const PromptUse& prompt, size_t found) const;
  void judge(const SampledHits& hits);
  double now_s() const { return std::chrono::duration<double>(store_.loop->now()).count(); }

  StoreParts& store_;
  ShadowFeed shadows_;
  PolicyGuard guard_;
  uint32_t evicted_ = kNoEntry;  // it will be unlinked next
};
}  // namespace terrace
