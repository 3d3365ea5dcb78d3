// A heap of blocks by score, in which each block has one place. Thread-confined.
#pragma once
#include <cstdint>
#include <utility>
#include <vector>

#include "tools/evaluation/sim/baselines/block_policy.h"

namespace terrace {

/// Of equal scores, the one that was added first is the lowest. Adding and removing cost the
/// logarithm of the number of blocks.
class ScoreQueue {
 public:
  struct Entry {
    double score = 0;
    uint64_t order = 0;
    uint32_t block = 0;
    bool operator<(const Entry& other) const {
      return score != other.score ? score < other.score : order < other.order;
    }
  };
  bool empty() const { return heap_.empty(); }
  const Entry& lowest() const { return heap_.front(); }
  bool has(uint32_t block) const { return block < places_.size() && places_[block] != 0; }
  /// `block` must not be in the queue.
  void add(uint32_t block, double score) {
    if (block >= places_.size()) places_.resize(2 * size_t{block} + 1);
    heap_.push_back({score, ++added_, block});
    rise(heap_.size() - 1);
  }
  /// `block` must be in the queue.
  void remove(uint32_t block) {
    const size_t at = places_[block] - 1;
    places_[block] = 0;
    const Entry last = heap_.back();
    heap_.pop_back();
    if (at == heap_.size()) return;
    heap_[at] = last;
    places_[last.block] = static_cast<uint32_t>(at + 1);
    rise(at);
    sink(places_[last.block] - 1);
  }

 private:
  void put(size_t at, const Entry& entry) {
    heap_[at] = entry;
    places_[entry.block] = static_cast<uint32_t>(at + 1);
  }
  void rise(size_t at) {
    const Entry entry = heap_[at];
    for (; at > 0 && entry < heap_[(at - 1) / 2]; at = (at - 1) / 2) put(at, heap_[(at - 1) / 2]);
    put(at, entry);
  }
  void sink(size_t at) {
    const Entry entry = heap_[at];
    for (;;) {
      size_t child = 2 * at + 1;
      if (child + 1 < heap_.size() && heap_[child + 1] < heap_[child]) ++child;
      if (child >= heap_.size() || !(heap_[child] < entry)) break;
      put(at, heap_[child]);
      at = child;
    }
    put(at, entry);
  }
  std::vector<Entry> heap_;
  std::vector<uint32_t> places_;  // in heap_, + 1; 0: not in the queue
  uint64_t added_ = 0;
};
}  // namespace terrace
