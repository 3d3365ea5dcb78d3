// What a cache would hit that evicts by what a learner expects. It has no data, and sees a sample
// of the objects (ShadowLru). So a node can tell whether its learned policy does well before it
// evicts by it. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <span>
#include <vector>

#include "storage/policy/guard/name_table.h"
#include "storage/policy/prefix_policy.h"

namespace terrace {

class ShadowLearned {
 public:
  explicit ShadowLearned(ReuseLearner* learner);
  /// A hint that used() follows for this object.
  void will_use(uint64_t name) const { ids_.will_find(name); }
  /// A request uses these objects, the last one of its prompt first, and the learner knows of it.
  /// Returns how many of them the cache has, with all before them.
  uint32_t used(std::span<const uint64_t> names);
  /// The object was stored. Ignored if no recent request asked for it. `limit`: size of the cache.
  void stored(uint64_t name, uint64_t bytes, uint64_t limit);
  /// As in ShadowLru. The next stored() makes the room.
  void set_bytes(uint64_t name, uint64_t bytes);
  void removed(uint64_t name);
  /// Removes the objects that are not in the sample any more.
  void follow(const std::function<bool(uint64_t name)>& in_sample);

 private:
  struct Item {
    uint64_t name = 0;
    uint64_t bytes = 0;
    bool held = false;
    bool victim = false;  // it is in victims_, and was not used since
  };
  Nanos now() const;
  uint32_t next_victim(Nanos time);

  ReuseLearner* const learner_;
  PrefixPolicy policy_;
  std::vector<Item> items_;  // by id
  std::vector<uint32_t> free_ids_;
  std::vector<std::pair<double, uint32_t>> victims_;  // values and ids, the lowest value last
  NameTable ids_;
  uint64_t bytes_ = 0;
};
}  // namespace terrace
