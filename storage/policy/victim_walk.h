// One pass over the objects of a list, in the order in which eviction should take them.
// Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <optional>
#include <queue>
#include <unordered_set>
#include <vector>

#include "storage/policy/end_lists.h"
#include "storage/policy/eviction_policy.h"
#include "storage/policy/prefix_tree.h"
#include "storage/policy/prompt_units.h"

namespace terrace {

class VictimWalk {
 public:
  using Visitor = std::function<EvictionPolicy::Visit(uint32_t id)>;
  /// None may change during the walk.
  struct Parts {
    const PrefixTree& tree;
    const PromptUnits& units;
    const EndLists& lists;  // of the tier
    /// The place that the object would get now.
    std::function<EndLists::Rank(uint32_t id)> rank_of;
  };
  /// The list must have an object.
  VictimWalk(Parts parts, Tier tier, uint32_t list);
  /// Visits the ends by value, and each object that becomes an end because those after it were
  /// taken. The objects of a unit come directly after each other, and then a parent that the unit
  /// strands. Then visits all other objects, the least recently used first, except the prefixes of
  /// puts. Call it once.
  void run(const Visitor& visit);
  /// The ends that were worth more than their places said.
  const std::vector<uint32_t>& risen() const { return risen_; }

 private:
  /// Goes through a heap in its order.
  class Cursor {
   public:
    explicit Cursor(const EndLists::Heap* heap) : heap_(heap) {}
    uint16_t number() const { return heap_->number; }
    /// Null: there is no further one.
    const EndLists::End* next();

   private:
    const EndLists::Heap* heap_;
    std::optional<uint32_t> at_;      // the place of the last end
    std::vector<uint32_t> frontier_;  // places, as a heap
  };
  struct Next {
    double value = 0;
    EndLists::End end;
    Cursor* cursor = nullptr;  // that it came from; null: `value` is up to date
    /// Reversed, so that the first victim is on top.
    bool operator<(const Next& other) const;
  };
  void push_from(Cursor* cursor);
  Next current(uint32_t id) const;
  bool has_risen(const Next& listed);
  void push_if_end(uint32_t id);
  // These return false if the visitor has ended the walk.
  bool visit_ends(const Visitor& visit);
  bool visit_unit(uint32_t unit, const Visitor& visit);
  EvictionPolicy::Visit visit_object(uint32_t id, const Visitor& visit);
  void visit_inner(const Visitor& visit);

  const Parts parts_;
  const Tier tier_;
  const uint32_t list_;
  PlannedLeaves planned_;
  std::vector<Cursor> cursors_;
  std::priority_queue<Next> next_;
  std::unordered_set<uint32_t> taken_units_;
  std::unordered_set<uint32_t> passed_units_;
  std::vector<uint32_t> visited_inner_;
  std::vector<uint32_t> risen_;
};
}  // namespace terrace
