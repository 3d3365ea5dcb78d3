// What an LRU cache of the size of the real cache would hit, and one of twice that size. It has no
// data. It follows a sample of the objects, chosen by their names, in a cache that is smaller by
// the same factor, which gives the same hit ratio (SHARDS, Waldspurger et al. 2015). When the table
// is full, it follows half as many objects. Thread-confined.
#pragma once
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <vector>

#include "storage/policy/guard/name_table.h"

namespace terrace {

class ShadowLru {
 public:
  enum class Hit : uint8_t {
    no,
    with_twice,  // only a cache of twice the size has the object
    yes,
  };
  /// Uses 53 bytes for each of `objects_max` objects.
  explicit ShadowLru(uint32_t objects_max = 8192);
  /// Sets the size of the real cache. Before, it is unlimited.
  void resize(uint64_t bytes);
  /// Whether it follows this object. All other functions ignore objects that it does not follow.
  /// `name` is uniform, like block_name().
  bool follows(uint64_t name) const { return (name & (one_in_ - 1)) == 0; }
  /// The mean number of objects for each one that it follows: a power of two, which only grows.
  uint64_t one_in() const { return one_in_; }
  uint64_t memory_bytes() const { return items_.size() * sizeof(Item) + by_name_.memory_bytes(); }
  /// A hint that used() follows for this object.
  void will_use(uint64_t name) const { by_name_.will_find(name); }
  /// A request uses the object.
  Hit used(uint64_t name);
  /// The object was stored, or the real cache has it when a request uses it. Does nothing if this
  /// cache has it.
  void stored(uint64_t name, uint64_t bytes);
  /// The object stands for so many bytes from now on. Does nothing if this cache lacks it.
  void set_bytes(uint64_t name, uint64_t bytes);
  /// Notes whether the real cache has the object, as long as this one has it. At first: no.
  void set_held(uint64_t name, bool held);
  bool held(uint64_t name) { return items_[find(name)].held; }
  /// The mean size of the objects that it has; 0: it has none.
  uint64_t mean_bytes() const {
    return (used_[kNear] + used_[kFar]) / std::max(by_name_.size(), 1U);
  }
  /// The object was removed, but not to make room.
  void removed(uint64_t name);

 private:
  static constexpr uint32_t kNear = 0;  // heads of the rings in items_, and the numbers of segments
  static constexpr uint32_t kFar = 1;
  struct Item {
    uint64_t name = 0;
    uint64_t bytes = 0;
    uint32_t older = 0;
    uint32_t younger = 0;
    uint32_t next = 0;  // of the free items; 0: none
    uint16_t segment = kNear;
    bool held = false;
  };
  /// 0: it does not have the object.
  uint32_t find(uint64_t name) const;
  void link(uint32_t item, uint32_t segment);
  void unlink(uint32_t item);
  void drop(uint32_t item);
  void keep_size();
  void follow_fewer();

  std::vector<Item> items_;  // two heads, then objects
  NameTable by_name_;
  uint32_t free_ = 0;
  uint64_t one_in_ = 1;
  uint64_t bytes_ = 0;         // of the real cache
  uint64_t used_[2] = {0, 0};  // bytes, by segment
};
}  // namespace terrace
