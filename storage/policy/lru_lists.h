// Lists of objects in the order of their last use, each object in one list at most. A list exists
// while it has objects. Thread-confined.
#pragma once
#include <unordered_map>

#include "base/chunked_array.h"
#include "storage/index/index.h"

namespace terrace {

/// Uses 12 bytes per id.
class LruLists {
 public:
  /// Adds `id`, which is in no list, as the youngest of `list`.
  void push_youngest(uint32_t id, uint32_t list);
  /// Does nothing if `id` is in no list.
  void remove(uint32_t id);
  /// Makes `id` the youngest of its list. Does nothing if it is in no list.
  void touch(uint32_t id);
  bool contains(uint32_t id) const { return id < links_.size() && links_[id].older != 0; }
  /// kNoEntry if the list is empty.
  uint32_t oldest(uint32_t list) const;
  /// The next younger object in the list of `id`; kNoEntry if `id` is the youngest.
  uint32_t younger(uint32_t id) const {
    return links_[id].younger == id + 1 ? kNoEntry : links_[id].younger - 1;
  }
  uint64_t size(uint32_t list) const;
  uint64_t memory_bytes() const { return links_.memory_bytes(); }

 private:
  /// Neighbours as id + 1, so that zeroed memory means "in no list". The first and the last object
  /// point to themselves.
  struct Link {
    uint32_t older = 0;
    uint32_t younger = 0;
    uint32_t list = 0;
  };
  struct Ends {
    uint32_t oldest = 0;    // id + 1; 0: empty
    uint32_t youngest = 0;  // id + 1
    uint64_t size = 0;
  };

  ChunkedArray<Link> links_;
  std::unordered_map<uint32_t, Ends> lists_;  // lists that have objects
};
}  // namespace terrace
