#include "storage/policy/end_lists.h"

#include <algorithm>

namespace terrace {

EndLists::List& EndLists::at(uint32_t list) {
  if (last_list_ == nullptr || last_ != list) {
    last_list_ = &lists_[list];
    last_ = list;
  }
  return *last_list_;
}

const EndLists::List* EndLists::find(uint32_t list) const {
  if (last_list_ != nullptr && last_ == list) return last_list_;
  const auto it = lists_.find(list);
  return it == lists_.end() ? nullptr : &it->second;
}

void EndLists::enter(uint32_t list, uint32_t id) {
  places_.grow_to(id + 1);
  ++at(list).size;
}

void EndLists::leave(uint32_t list, uint32_t id) {
  List& there = at(list);
  remove(&there, id);
  if (--there.size > 0) return;
  last_list_ = nullptr;
  lists_.erase(list);
}

ScoreHeap<EndLists::End>& EndLists::heap_of(List* list, uint16_t number) {
  const auto found = std::ranges::find(list->heaps, number, &Heap::number);
  if (found != list->heaps.end()) return found->ends;
  list->heaps.push_back({number, {}});
  return list->heaps.back().ends;
}

void EndLists::put_end(uint32_t list, const Rank& rank) {
  List& there = at(list);
  const uint32_t id = rank.end.id;
  ScoreHeap<End>& ends = heap_of(&there, rank.heap);
  if (is_end(id) && heap_number(id) == rank.heap)
    return ends.change(places_[id] - 1, rank.end, &places_);
  remove(&there, id);
  if (heap_number(id) != rank.heap) {
    heaps_.grow_to(id + 1);
    heaps_[id] = rank.heap;
  }
  ends.add(rank.end, &places_);
}

void EndLists::put_inner(uint32_t list, uint32_t id) {
  if (places_[id] >= kInner) return;
  List& there = at(list);
  remove(&there, id);
  there.inner.grow_to(there.inner_size + 1);
  there.inner[there.inner_size] = id;
  places_[id] = kInner + there.inner_size++;
}

void EndLists::remove(List* list, uint32_t id) {
  if (is_end(id)) return heap_of(list, heap_number(id)).remove(places_[id] - 1, &places_);
  if (places_[id] == 0) return;
  const uint32_t at = places_[id] - kInner;
  const uint32_t last = list->inner[--list->inner_size];
  list->inner[at] = last;
  places_[last] = kInner + at;
  places_[id] = 0;
}

uint64_t EndLists::memory_bytes() const {
  uint64_t bytes = places_.memory_bytes() + heaps_.memory_bytes();
  for (const auto& [number, list] : lists_) {
    bytes += list.inner.memory_bytes();
    for (const Heap& heap : list.heaps) bytes += heap.ends.memory_bytes();
  }
  return bytes;
}
}  // namespace terrace
