#include "storage/policy/prefix_tree.h"

#include "base/check.h"

namespace terrace {
namespace {
constexpr uint32_t kCircleMax = 16;
}  // namespace

void PrefixTree::add(uint32_t id) {
  nodes_.grow_to(id + 1);
  nodes_[id].parent = {};
  if (id < seconds_.size()) seconds_[id].parent = {};
}

void PrefixTree::remove(uint32_t id) {
  ++nodes_[id].life;
  for (ChunkedArray<Copy>& copies : copies_) {
    if (id >= copies.size()) continue;
    TERRACE_CHECK(!copies[id].here);
    // Their parent was removed. Most entries of a small tier are in memory that nothing has
    // written.
    if (copies[id].children > 0) copies[id].children = 0;
  }
}

uint32_t PrefixTree::parent_in(const Node& node) const {
  const uint32_t parent = node.parent.get();
  const bool none = parent == kNoEntry || nodes_[parent].life != node.parent_life;
  return none ? kNoEntry : parent;
}

/// Whether `to` is `from` or one of its nearest ancestors. Then it cannot follow `from`.
bool PrefixTree::leads_to(uint32_t from, uint32_t to) const {
  for (uint32_t links = 0; from != kNoEntry && links < kCircleMax; ++links) {
    if (from == to) return true;
    from = parent_of(from);
  }
  return false;
}

bool PrefixTree::follow(uint32_t id, uint32_t parent, bool keeps) {
  if (parent_of(id) == parent && (nodes_[id].keeps == 1) == keeps) return false;
  if (keeps && leads_to(parent, id)) return false;
  set_parent(id, &nodes_[id], parent, keeps);
  return true;
}

void PrefixTree::follow_too(uint32_t id, uint32_t parent) {
  seconds_.grow_to(id + 1);
  set_parent(id, &seconds_[id], parent, true);
}

void PrefixTree::set_parent(uint32_t id, Node* node, uint32_t parent, bool keeps) {
  const uint32_t before = kept_by(*node);
  const size_t from = fastest(id);
  if (before != kNoEntry) count(before, from, kTierCount, false);
  node->parent = OptionalId(parent);
  node->keeps = keeps ? 1 : 0;
  if (parent == kNoEntry) return;
  node->parent_life = nodes_[parent].life;
  if (keeps) count(parent, from, kTierCount, true);
}

/// The fastest tier that has a copy of the object, apart from `without`; kTierCount if none has.
/// The object counts as a child in this tier and in all slower ones.
size_t PrefixTree::fastest(uint32_t id, size_t without) const {
  for (size_t i = 0; i < kTierCount; ++i) {
    if (i != without && has(Tier{static_cast<uint8_t>(i)}, id)) return i;
  }
  return kTierCount;
}

/// Adds a child of `parent` in the tiers from `from` up to `to`, or removes it.
void PrefixTree::count(uint32_t parent, size_t from, size_t to, bool add) {
  for (size_t i = from; i < to; ++i) {
    copies_[i].grow_to(parent + 1);
    Copy& copy = copies_[i][parent];
    if (add) ++copy.children;
    // 0: `life` wrapped around, and this is another object.
    if (!add && copy.children > 0) --copy.children;
  }
}

void PrefixTree::enter(Tier tier, uint32_t list, uint32_t id) {
  const auto at = static_cast<size_t>(tier);
  copies_[at].grow_to(id + 1);
  Copy& copy = copies_[at][id];
  TERRACE_CHECK(!copy.here);
  copy.here = 1;
  copy.list = list;
  for (const uint32_t parent : parents_of(id)) {
    if (parent != kNoEntry) count(parent, at, fastest(id, at), true);
  }
}

void PrefixTree::leave(Tier tier, uint32_t id) {
  const auto at = static_cast<size_t>(tier);
  Copy& copy = copies_[at][id];
  TERRACE_CHECK(copy.here);
  copy.here = 0;
  for (const uint32_t parent : parents_of(id)) {
    if (parent != kNoEntry) count(parent, at, fastest(id, at), false);
  }
}

void PrefixTree::describe(uint32_t id, PolicyFacts* facts) const {
  if (const uint32_t parent = parent_of(id); parent != kNoEntry) facts->parent = parent;
  for (size_t i = 0; i < kTierCount; ++i) {
    facts->children[i] = children(Tier{static_cast<uint8_t>(i)}, id);
  }
}

uint64_t PrefixTree::memory_bytes() const {
  uint64_t bytes = nodes_.memory_bytes() + seconds_.memory_bytes();
  for (const ChunkedArray<Copy>& copies : copies_) bytes += copies.memory_bytes();
  return bytes;
}

uint32_t PlannedLeaves::release(uint32_t parent) {
  if (parent == kNoEntry) return kNoEntry;
  const bool bare = ++taken_[parent] == tree_.children(tier_, parent);
  return bare && tree_.is_in(tier_, list_, parent) ? parent : kNoEntry;
}

bool PlannedLeaves::is_bare(uint32_t id) const {
  const auto taken = taken_.find(id);
  return tree_.children(tier_, id) == (taken == taken_.end() ? 0 : taken->second);
}
}  // namespace terrace
