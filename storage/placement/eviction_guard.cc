#include "storage/placement/eviction_guard.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "base/system/log.h"

namespace terrace {
namespace {
constexpr uint64_t kPermille = 1000;
}  // namespace

EvictionGuard::EvictionGuard(const Parts& parts)
    : parts_(parts), shadows_(parts.learning != nullptr ? &parts.learning->learner() : nullptr) {
  if (parts.learning == nullptr) return;
  parts.learning->trust(false);
  parts.metrics->learned_hits_permille.set(kPermille);
}

/// The larger tier has the copies of the other one, too.
void EvictionGuard::resize_shadows() {
  const StoreMetrics& metrics = *parts_.metrics;
  shadows_.resize(
      std::max(metrics.capacity_bytes[kDram].get(), metrics.capacity_bytes[kNvme].get()));
}

void EvictionGuard::start() {
  resize_shadows();
  shadows_.pass_until(now_s());
}

ShadowGains EvictionGuard::requested(const PromptUse& prompt, size_t found) {
  StoreMetrics& metrics = *parts_.metrics;
  resize_shadows();
  ShadowFeed::BytesOf bytes_of;
  if (!prompt.objects.empty()) {
    bytes_of = [this, &prompt](size_t index) {
      const uint32_t id = prompt.objects[index];
      return id == kNoEntry ? 0 : (*parts_.index)[id].stored_bytes();
    };
  }
  const SampledHits hits = shadows_.requested(prompt, found, caused_gap(prompt, found), bytes_of);
  metrics.sampled_blocks.add(hits.asked);
  metrics.sampled_hits.add(hits.real);
  metrics.sampled_lru_hits.add(hits.lru);
  metrics.sampled_twice_hits.add(hits.twice);
  if (parts_.learning != nullptr) judge(hits);
  const auto blocks = [this](uint32_t sampled) {
    return static_cast<double>(shadows_.one_in() * sampled);
  };
  return {.lru = blocks(hits.lru) - blocks(hits.real),
          .twice = blocks(hits.twice) - blocks(hits.lru)};
}

/// Whether an earlier request has put the first block here that this one cannot use.
bool EvictionGuard::caused_gap(const PromptUse& prompt, size_t found) const {
  PolicyLearning* const learning = parts_.learning;
  const size_t gap = std::max<size_t>(found, prompt.usable);
  if (learning == nullptr || gap >= prompt.names.size()) return false;
  const ReuseLearner::Facts block = learning->learner().facts(prompt.names[gap], 0);
  return block.uses > 1 && block.object != KnownBlock::kNoObject;
}

void EvictionGuard::refused(uint64_t name, uint64_t bytes) {
  if (PolicyLearning* const learning = parts_.learning)
    learning->refused(name, parts_.clock->now());
  shadows_.refused(name, bytes, now_s());
}

void EvictionGuard::judge(const SampledHits& hits) {
  StoreMetrics& metrics = *parts_.metrics;
  const bool before = guard_.trusted();
  const uint64_t losses = guard_.losses();
  const bool trusted = guard_.add(hits);
  const double ratio = std::max(1 + guard_.gain(), 0.0);
  metrics.learned_hits_permille.set(static_cast<uint64_t>(std::lround(kPermille * ratio)));
  if (trusted == before) return;
  parts_.learning->trust(trusted);
  const bool has_lost = guard_.losses() > losses;
  metrics.learned_order.set(trusted ? 1 : 0);
  metrics.lru_order.set(has_lost ? 1 : 0);
  if (trusted) return log_info("event=eviction_order order=learned reason=\"it leads over LRU\"");
  metrics.lru_order_begins.add();
  if (!has_lost) {
    return log_info("event=eviction_order order=lru reason=\"the learned order leads no more\"");
  }
  log_warning(
      "event=eviction_order order=lru reason=\"the learned policy had fewer hits than LRU\" "
      "cure=\"none needed: it returns when it leads again\"");
}

void EvictionGuard::object_added(uint32_t /*id*/, const ObjectFacts& facts) {
  const uint64_t name = block_name(facts.ns, facts.key);
  if (shadows_.follows(name)) shadows_.stored(name, facts.stored_bytes, now_s());
}

void EvictionGuard::object_unlinked(uint32_t id) {
  const IndexEntry& entry = (*parts_.index)[id];
  const uint64_t name = block_name(entry.ns, entry.key);
  if (std::exchange(evicted_, kNoEntry) == id) return shadows_.evicted(name, now_s());
  shadows_.removed(name, now_s());
}
}  // namespace terrace
