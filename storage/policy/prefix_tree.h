// Which object follows which, and where their copies are. An object of a prefix is useless without
// the one before it, so an object may leave a tier only when no object that follows it is in that
// tier or in a faster one. Thread-confined.
#pragma once
#include <array>
#include <cstdint>
#include <unordered_map>

#include "base/chunk_key.h"
#include "base/chunked_array.h"
#include "storage/index/index.h"
#include "storage/index/optional_id.h"
#include "storage/policy/eviction_policy.h"

namespace terrace {

/// Uses 8 bytes per object, 8 per copy, and 8 more per object after follow_too().
class PrefixTree {
 public:
  /// `id` is a new object. It follows none.
  void add(uint32_t id);
  /// The object `id` was removed; it must have left all tiers. No object follows it any more. The
  /// id may be added again.
  void remove(uint32_t id);
  /// `id` follows `parent` from now on. False: it did before, or this would create a cycle; then
  /// nothing changes. Cycles of more than 16 objects are not found. They only cost their objects
  /// the position in the order. `parent` kNoEntry: `id` follows none. Without `keeps`, only
  /// parent_of() knows of the link.
  bool follow(uint32_t id, uint32_t parent, bool keeps = true);
  /// The same for a second object that `id` needs. Does not look for cycles.
  void follow_too(uint32_t id, uint32_t parent);
  /// `tier` has a copy of `id` from now on, in `list`.
  void enter(Tier tier, uint32_t list, uint32_t id);
  /// The copy must exist.
  void leave(Tier tier, uint32_t id);

  /// kNoEntry if the object follows none.
  uint32_t parent_of(uint32_t id) const { return parent_in(nodes_[id]); }
  uint32_t second_parent_of(uint32_t id) const {
    return id < seconds_.size() ? parent_in(seconds_[id]) : kNoEntry;
  }
  uint32_t kept_parent_of(uint32_t id) const { return kept_by(nodes_[id]); }
  /// Those that the object keeps in their tiers.
  std::array<uint32_t, 2> parents_of(uint32_t id) const {
    return {kept_parent_of(id), second_parent_of(id)};
  }
  /// Whether `tier` or a faster one has a copy.
  bool within(Tier tier, uint32_t id) const { return fastest(id) <= static_cast<size_t>(tier); }
  bool has(Tier tier, uint32_t id) const {
    const ChunkedArray<Copy>& copies = copies_[static_cast<size_t>(tier)];
    return id < copies.size() && copies[id].here;
  }
  /// The copy must exist.
  uint32_t list_of(Tier tier, uint32_t id) const {
    return copies_[static_cast<size_t>(tier)][id].list;
  }
  bool is_in(Tier tier, uint32_t list, uint32_t id) const {
    return has(tier, id) && list_of(tier, id) == list;
  }
  /// The number of objects in `tier` or in a faster one that follow `id`.
  uint32_t children(Tier tier, uint32_t id) const {
    const ChunkedArray<Copy>& copies = copies_[static_cast<size_t>(tier)];
    return id < copies.size() ? copies[id].children : 0;
  }
  void describe(uint32_t id, PolicyFacts* facts) const;
  uint64_t memory_bytes() const;

 private:
  struct Node {
    OptionalId parent;
    uint16_t keeps : 1 = 0;
    uint16_t parent_life : 15 = 0;  // `life` of the parent when it was set
    uint16_t life : 15 = 0;         // number of earlier objects with this id
  };
  struct Copy {
    uint32_t list = 0;
    uint32_t children : 31 = 0;
    uint32_t here : 1 = 0;
  };
  uint32_t parent_in(const Node& node) const;
  uint32_t kept_by(const Node& node) const { return node.keeps == 1 ? parent_in(node) : kNoEntry; }
  void set_parent(uint32_t id, Node* node, uint32_t parent, bool keeps);
  bool leads_to(uint32_t from, uint32_t to) const;
  size_t fastest(uint32_t id, size_t without = kTierCount) const;
  void count(uint32_t parent, size_t from, size_t to, bool add);

  ChunkedArray<Node> nodes_;
  ChunkedArray<Node> seconds_;  // second parents; `life` is not used
  std::array<ChunkedArray<Copy>, kTierCount> copies_;
};

/// Finds the objects that may leave a list next, while others are planned to leave it.
class PlannedLeaves {
 public:
  PlannedLeaves(const PrefixTree& tree, Tier tier, uint32_t list)
      : tree_(tree), tier_(tier), list_(list) {}
  /// `id` will leave. Returns the object that it follows, if that one is in the same list and all
  /// objects that follow it will leave; otherwise kNoEntry.
  uint32_t take(uint32_t id) { return release(tree_.kept_parent_of(id)); }
  /// The same for its second parent.
  uint32_t take_too(uint32_t id) { return release(tree_.second_parent_of(id)); }
  /// Whether all objects that follow `id` will leave.
  bool is_bare(uint32_t id) const;

 private:
  uint32_t release(uint32_t parent);

  const PrefixTree& tree_;
  const Tier tier_;
  const uint32_t list_;
  std::unordered_map<uint32_t, uint32_t> taken_;  // number of taken children, by parent
};
}  // namespace terrace
