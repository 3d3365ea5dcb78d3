#include "storage/placement/eviction_guard.h"

#include <algorithm>
#include <utility>

#include "base/system/log.h"

namespace terrace {

ShadowGains EvictionGuard::requested(const PromptUse& prompt, size_t found) {
  StoreMetrics& metrics = store_.metrics;
  // The larger tier has the copies of the other one, too.
  shadows_.resize(
      std::max(metrics.capacity_bytes[kDram].get(), metrics.capacity_bytes[kNvme].get()));
  const SampledHits hits = shadows_.requested(prompt, found, caused_gap(prompt, found));
  metrics.sampled_blocks.add(hits.asked);
  metrics.sampled_hits.add(hits.real);
  metrics.sampled_lru_hits.add(hits.lru);
  metrics.sampled_twice_hits.add(hits.twice);
  if (store_.policy->learning() != nullptr) judge(hits);
  const auto blocks = [this](uint32_t sampled) {
    return static_cast<double>(shadows_.one_in() * sampled);
  };
  return {.lru = blocks(hits.lru) - blocks(hits.real),
          .twice = blocks(hits.twice) - blocks(hits.lru)};
}

/// Whether an earlier request has put the first block here that this one cannot use.
bool EvictionGuard::caused_gap(const PromptUse& prompt, size_t found) const {
  PolicyLearning* const learning = store_.policy->learning();
  const size_t gap = std::max<size_t>(found, prompt.usable);
  if (learning == nullptr || gap >= prompt.names.size()) return false;
  const ReuseLearner::Facts block = learning->learner().facts(prompt.names[gap], 0);
  return block.uses > 1 && block.object != KnownBlock::kNoObject;
}

void EvictionGuard::refused(uint64_t name, uint64_t bytes) {
  if (PolicyLearning* const learning = store_.policy->learning())
    learning->refused(name, store_.loop->now());
  shadows_.refused(name, bytes, now_s());
}

void EvictionGuard::judge(const SampledHits& hits) {
  const bool before = guard_.trusted();
  const bool trusted = guard_.add(hits, store_.loop->now());
  if (trusted == before) return;
  store_.policy->learning()->trust(trusted);
  store_.metrics.lru_order.set(trusted ? 0 : 1);
  if (trusted) {
    log_info("event=eviction_order order=learned reason=\"the learned policy leads again\"");
  } else {
    store_.metrics.lru_order_begins.add();
    log_warning(
        "event=eviction_order order=lru reason=\"the learned policy had fewer hits than LRU\" "
        "cure=\"none needed: it returns when it leads again\"");
  }
}

void EvictionGuard::object_added(uint32_t /*id*/, const ObjectFacts& facts) {
  shadows_.stored(block_name(facts.ns, facts.key), facts.stored_bytes, now_s());
}

void EvictionGuard::object_unlinked(uint32_t id) {
  const IndexEntry& entry = store_.index[id];
  const uint64_t name = block_name(entry.ns, entry.key);
  if (std::exchange(evicted_, kNoEntry) == id) return shadows_.evicted(name, now_s());
  shadows_.removed(name, now_s());
}
}  // namespace terrace
