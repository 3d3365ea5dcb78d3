// The objects of prompts that are of use only together. A *unit* is a run with all its shards and
// KV cache groups. If one of its objects is lost, no prefix reaches the others, or the units behind
// them. Objects are named by their ids. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>

#include "base/chunked_array.h"
#include "storage/policy/prefix_tree.h"

namespace terrace {

/// Uses 24 bytes per object after the first add().
class PromptUnits {
 public:
  enum class Role : uint8_t {
    none,    // the object belongs to no known prompt
    prefix,  // a prompt needs it and all objects before it
    /// The same in a model with windows or states, where a prefix also needs a checkpoint.
    hybrid_prefix,
    hybrid_tail,  // a single block behind its runs, which a later run may replace
    checkpoint,   // of a window or a state, which does not need the objects that it follows
  };
  /// `tree` outlives this object. `changed` is called when unreachable() of an object has changed.
  PromptUnits(const PrefixTree& tree, std::function<void(uint32_t id)> changed)
      : tree_(tree), changed_(std::move(changed)) {}

  /// An object without a role becomes a unit of its own.
  void add(uint32_t id, Role role);
  /// Moves `id` into the unit of `member`. Both have a role.
  void join(uint32_t id, uint32_t member);
  /// `id` follows `parent` in the tree from now on. If no request has named it, it takes the role
  /// of the parent, and is unreachable if the parent is.
  void follows(uint32_t id, uint32_t parent);
  /// The object that `id` follows was evicted. Does nothing if a request has named `id`, because
  /// that tells whether another node has it.
  void follows_lost(uint32_t id);
  /// The checkpoint has the state at the end of the run or block `end`.
  void stands_at(uint32_t checkpoint, uint32_t end);
  /// Eviction takes the last copy of `id`, which has left all tiers. remove() follows.
  void lose(uint32_t id);
  void remove(uint32_t id);
  /// Of the unit of `id`, and of the units behind it.
  void make_unreachable(uint32_t id);
  /// Nothing more will follow `id`. In a hybrid model, all behind the last checkpoint is
  /// unreachable.
  void end_at(uint32_t id);
  /// Of this object alone.
  void make_reachable(uint32_t id) { set_unreachable(id, false); }

  Role role(uint32_t id) const { return id < nodes_.size() ? nodes_[id].role : Role::none; }
  bool named(uint32_t id) const { return id < nodes_.size() && nodes_[id].named; }
  bool unreachable(uint32_t id) const { return id < nodes_.size() && nodes_[id].unreachable; }
  /// The next object of the unit, in a circle.
  uint32_t next(uint32_t id) const { return role(id) == Role::none ? id : nodes_[id].next; }
  /// The object that began to follow `id` last; kNoEntry: none does.
  uint32_t child(uint32_t id) const;
  /// The other object of stands_at(); kNoEntry: there is none.
  uint32_t partner(uint32_t id) const;
  /// Changes when the id is given to another object.
  uint16_t life(uint32_t id) const { return nodes_[id].life; }
  /// `visit` may not change the members of the unit.
  template <class Visit>
  void each_member(uint32_t id, const Visit& visit) const {
    uint32_t member = id;
    do {
      visit(member);
      member = next(member);
    } while (member != id);
  }
  uint64_t memory_bytes() const { return nodes_.memory_bytes(); }

 private:
  struct Node {
    uint32_t next = 0;
    uint32_t previous = 0;
    uint32_t child = kNoEntry;
    uint32_t partner = kNoEntry;  // by stands_at(), in both directions
    uint16_t life = 0;
    Role role = Role::none;
    bool named = false;  // by a request
    bool unreachable = false;
  };
  void begin_unit(uint32_t id, Role role);
  void leave_unit(uint32_t id);
  void set_unreachable(uint32_t id, bool unreachable);
  bool superseded(uint32_t id) const;
  bool leads_nowhere(uint32_t id) const;

  const PrefixTree& tree_;
  const std::function<void(uint32_t id)> changed_;
  ChunkedArray<Node, 4096> nodes_;
};
}  // namespace terrace
