// Caches without data that see the same requests as the real cache, for comparison: one with LRU
// order, and one that evicts by what the learner of the real policy expects. Thread-confined.
#pragma once
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "storage/policy/guard/shadow_learned.h"
#include "storage/policy/guard/shadow_lru.h"

namespace terrace {

/// Of one request, the blocks that are in the sample, and how many of them were hits.
struct SampledHits {
  uint32_t asked = 0;
  uint32_t real = 0;     // in the real cache
  uint32_t lru = 0;      // in an LRU cache of the same size
  uint32_t twice = 0;    // in an LRU cache of twice the size
  uint32_t learned = 0;  // in a cache of the same size that trusts the learner
};

class ShadowCaches {
 public:
  /// `learner` null: there is no learned policy, and SampledHits::learned stays 0.
  explicit ShadowCaches(ReuseLearner* learner = nullptr);
  /// Sets the size of the real cache.
  void resize(uint64_t bytes);
  /// A request uses these blocks, in the order of its prompt, and the learner knows of it. The real
  /// cache had the first `found`, and other nodes the rest of the first `usable`. Those are hits of
  /// no cache. Nor is what the real cache held behind a gap, unless `own_gap`: the real cache has
  /// evicted or refused the first missing block, so another order could have hit the later ones.
  SampledHits used(std::span<const uint64_t> names, size_t found, size_t usable = 0,
                   bool own_gap = false);
  /// A client has put this object, whether the real cache took it or not.
  void stored(uint64_t name, uint64_t bytes);
  /// The object stands for so many bytes from now on, in the caches that have it.
  void set_bytes(uint64_t name, uint64_t bytes);
  /// Whether the real cache has the object now. Call it after stored().
  void set_held(uint64_t name, bool held) { lru_.set_held(name, held); }
  /// Whether the object is in the sample. One that is not never will be.
  bool follows(uint64_t name) const { return lru_.follows(name); }
  /// The object was removed from the real cache, but not to make room.
  void removed(uint64_t name);
  /// Blocks for each one in the sample.
  uint64_t one_in() const { return lru_.one_in(); }
  /// A hint that calls for these objects follow. Their cache misses then overlap.
  void will_use(std::span<const uint64_t> names) const;

 private:
  ShadowLru lru_;
  std::unique_ptr<ShadowLearned> learned_;
  std::vector<uint64_t> names_;    // of the current request, in the sample
  std::vector<uint64_t> no_hits_;  // the same, of those that are hits of no cache
  uint64_t bytes_ = 0;
};
}  // namespace terrace
