// Lists of objects in the order of their last use, each object in one list at most. A list exists
// while it has objects. Thread-confined.
#pragma once
#include <unordered_map>

#include "base/chunked_array.h"
#include "storage/index/index.h"

namespace terrace {

/// Uses 16 bytes per id.
class LruLists {
 public:
  /// Adds `id`, which is in no list, as the youngest of `list` (below 2^63).
  void push_youngest(uint32_t id, uint64_t list);
  /// Does nothing if `id` is in no list.
  void remove(uint32_t id);
  /// Makes `id` the youngest of its list. Does nothing if it is in no list.
  void touch(uint32_t id);
  bool contains(uint32_t id) const { return id < links_.size() && links_[id].older != 0; }
  /// kNoEntry if the list is empty.
  uint32_t oldest(uint64_t list) const;
  /// The next younger object in the list of `id`; kNoEntry if `id` is the youngest.
  uint32_t younger(uint32_t id) const {
    return links_[id].younger == id + 1 ? kNoEntry : links_[id].younger - 1;
  }
  /// The oldest object of `list` for which `passes` is false; kNoEntry if the oldest `limit` all
  /// pass. The list remembers the objects that passed and does not ask for them again, so the
  /// caller must call ask_again() when the answer for one changes.
  template <class Passes>
  uint32_t oldest_not(uint64_t list, uint32_t limit, const Passes& passes) {
    const auto it = lists_.find(list);
    if (it == lists_.end()) return kNoEntry;
    Ends& ends = it->second;
    uint32_t id = ends.passed == 0 ? ends.oldest - 1 : younger(ends.last_passed - 1);
    for (; id != kNoEntry && ends.passed < limit; id = younger(id)) {
      if (!passes(id)) return id;
      links_[id].passed = 1;
      ends.last_passed = id + 1;
      ++ends.passed;
    }
    return kNoEntry;
  }
  /// The next oldest_not() continues at `id` at the latest. Does nothing if `id` is in no list.
  void ask_again(uint32_t id);
  uint64_t size(uint64_t list) const;
  uint64_t memory_bytes() const { return links_.memory_bytes(); }

 private:
  /// Neighbours as id + 1, so that zeroed memory means "in no list". The first and the last object
  /// point to themselves.
  struct Link {
    uint32_t older = 0;
    uint32_t younger = 0;
    uint64_t list : 63 = 0;
    uint64_t passed : 1 = 0;  // oldest_not() has passed it, and all older ones
  };
  struct Ends {
    uint32_t oldest = 0;    // id + 1; 0: empty
    uint32_t youngest = 0;  // id + 1
    uint64_t size = 0;
    uint32_t passed = 0;       // objects that oldest_not() has passed
    uint32_t last_passed = 0;  // id + 1 of the youngest of them
  };

  ChunkedArray<Link> links_;
  std::unordered_map<uint64_t, Ends> lists_;  // lists that have objects
};
}  // namespace terrace
