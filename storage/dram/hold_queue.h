// The spaces whose hold changed since the slabs' maps were updated. Thread-confined.
//
// Most holds are short: a reader pins an object and unpins it a few milliseconds later. Then the
// maps, which only eviction reads, need no update at all.
#pragma once
#include <cstddef>
#include <cstdint>
#include <vector>

namespace terrace {

class ArenaSpace;

class HoldQueue {
 public:
  static constexpr uint32_t kNo = ~uint32_t{0};
  /// If too many wait, the one that waits longest is marked.
  void add(ArenaSpace* space);
  /// Does nothing if the space does not wait.
  void remove(ArenaSpace* space);
  /// Marks all that wait.
  void mark_all();

 private:
  static constexpr uint32_t kPlaces = 16384;  // the runs of four long prompts on eight ranks
  void mark(uint32_t place);
  std::vector<ArenaSpace*> waiting_ = std::vector<ArenaSpace*>(kPlaces);  // a ring; null: free
  uint64_t first_ = 0;  // what was added before it does not wait any more
  uint64_t next_ = 0;
};
}  // namespace terrace
