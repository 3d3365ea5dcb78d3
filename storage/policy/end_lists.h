// The copies of one tier, in the lists in which they compete. The ends of prefixes, which may
// leave, are ordered by score. Thread-confined.
#pragma once
#include <cstdint>
#include <unordered_map>
#include <vector>

#include "base/clock.h"
#include "storage/policy/score_heap.h"

namespace terrace {

/// Uses 22 bytes for each end, and 10 for each other copy.
class EndLists {
 public:
  /// Of ends with the same score, the least recently used one is first. There are many: objects of
  /// which nothing is known, and all that were used at about the same time.
  struct End {
    float score = 0;
    uint32_t id = 0;
    Nanos last_use{0};
    bool operator<(const End& other) const {
      if (score != other.score) return score < other.score;
      return last_use != other.last_use ? last_use < other.last_use : id < other.id;
    }
  };
  /// In this heap the score is the value. Any other has one class of objects without scores. They
  /// leave in LRU order, so their places do not change with time.
  static constexpr uint16_t kByScore = 0;
  struct Rank {
    uint16_t heap = kByScore;
    End end;
    double value = 0;  // compares ends of different heaps
  };
  struct Heap {
    uint16_t number = 0;
    ScoreHeap<End> ends;
  };
  struct List {
    uint64_t size = 0;  // copies, also those that have no place yet
    std::vector<Heap> heaps;
    ChunkedArray<uint32_t, 512> inner;  // copies that other objects need, in no order
    uint32_t inner_size = 0;
  };
  /// A new copy. It has no place until put_end() or put_inner().
  void enter(uint32_t list, uint32_t id);
  void leave(uint32_t list, uint32_t id);
  void put_end(uint32_t list, const Rank& rank);
  void put_inner(uint32_t list, uint32_t id);
  bool is_end(uint32_t id) const {
    return id < places_.size() && places_[id] != 0 && places_[id] < kInner;
  }
  /// Null if the list is empty. Valid until it is.
  const List* find(uint32_t list) const;
  uint64_t memory_bytes() const;

 private:
  static constexpr uint32_t kInner = uint32_t{1} << 31;
  List& at(uint32_t list);
  static ScoreHeap<End>& heap_of(List* list, uint16_t number);
  uint16_t heap_number(uint32_t id) const { return id < heaps_.size() ? heaps_[id] : kByScore; }
  void remove(List* list, uint32_t id);

  std::unordered_map<uint32_t, List> lists_;  // those that have copies
  HeapPlaces places_;                         // in a heap, or kInner + the place in `inner`
  ChunkedArray<uint16_t> heaps_;              // of each end; kByScore beyond its size
  /// The list that was used last: most calls are for the same one.
  uint32_t last_ = 0;
  List* last_list_ = nullptr;
};
}  // namespace terrace
