#include "storage/policy/prompt_units.h"

#include <utility>
#include <vector>

namespace terrace {

void PromptUnits::begin_unit(uint32_t id, Role role) {
  nodes_.grow_to(id + 1);
  Node& node = nodes_[id];
  if (std::exchange(node.role, role) == Role::none) node.next = node.previous = id;
}

void PromptUnits::add(uint32_t id, Role role) {
  begin_unit(id, role);
  nodes_[id].named = true;
}

void PromptUnits::leave_unit(uint32_t id) {
  const Node& node = nodes_[id];
  nodes_[node.previous].next = node.next;
  nodes_[node.next].previous = node.previous;
}

void PromptUnits::join(uint32_t id, uint32_t member) {
  if (id == member) return;
  leave_unit(id);
  nodes_[id].previous = member;
  nodes_[id].next = nodes_[member].next;
  nodes_[nodes_[member].next].previous = id;
  nodes_[member].next = id;
}

void PromptUnits::follows(uint32_t id, uint32_t parent) {
  // The parent may get its role later, when the node learns of its request.
  if (nodes_.size() == 0) return;
  nodes_.grow_to(std::max(id, parent) + 1);
  nodes_[parent].child = id;
  if (nodes_[id].named || role(parent) == Role::none) return;
  begin_unit(id, role(parent) == Role::checkpoint ? Role::checkpoint : Role::prefix);
  if (unreachable(parent) && role(id) != Role::checkpoint) return make_unreachable(id);
  make_reachable(id);
}

void PromptUnits::follows_lost(uint32_t id) {
  if (named(id)) return;
  begin_unit(id, Role::prefix);
  make_unreachable(id);
}

uint32_t PromptUnits::child(uint32_t id) const {
  const uint32_t last = id < nodes_.size() ? nodes_[id].child : kNoEntry;
  return last != kNoEntry && tree_.within(Tier::nvme, last) && tree_.parent_of(last) == id
             ? last
             : kNoEntry;
}

void PromptUnits::stands_at(uint32_t checkpoint, uint32_t end) {
  nodes_[checkpoint].partner = end;
  nodes_[end].partner = checkpoint;
}

uint32_t PromptUnits::partner(uint32_t id) const {
  const uint32_t other = id < nodes_.size() ? nodes_[id].partner : kNoEntry;
  return other != kNoEntry && nodes_[other].partner == id ? other : kNoEntry;
}

/// Whether the object is in a tail, and its prompt has grown by a run since.
bool PromptUnits::superseded(uint32_t id) const {
  constexpr int kTailMax = 1024;  // the tree may have cycles
  for (int steps = 0; role(id) == Role::hybrid_tail && steps < kTailMax; ++steps) {
    const uint32_t parent = tree_.parent_of(id);
    if (parent == kNoEntry || child(parent) != id) return true;
    id = parent;
  }
  return false;
}

void PromptUnits::set_unreachable(uint32_t id, bool unreachable) {
  if (this->unreachable(id) == unreachable) return;
  nodes_.grow_to(id + 1);
  nodes_[id].unreachable = unreachable;
  changed_(id);
}

/// Of several objects that follow one, it finds only the last. The others are forks. Eviction takes
/// them before the object that they follow.
void PromptUnits::make_unreachable(uint32_t id) {
  std::vector<uint32_t> units{id};
  while (!units.empty()) {
    const uint32_t unit = units.back();
    units.pop_back();
    if (unit != id && unreachable(unit)) continue;
    each_member(unit, [&](uint32_t member) {
      set_unreachable(member, true);
      if (role(member) == Role::checkpoint) return;
      const uint32_t checkpoint = partner(member);
      const bool loses_it = checkpoint != kNoEntry && !superseded(member);
      for (const uint32_t behind : {child(member), loses_it ? checkpoint : kNoEntry}) {
        if (behind != kNoEntry && !unreachable(behind)) units.push_back(behind);
      }
    });
  }
}

/// Whether neither a checkpoint nor a reachable run follows the unit.
bool PromptUnits::leads_nowhere(uint32_t id) const {
  bool nowhere = true;
  each_member(id, [&](uint32_t member) {
    const uint32_t last = child(member), dead = last != kNoEntry && unreachable(last) ? 1 : 0;
    nowhere &= tree_.children(Tier::nvme, member) <= dead;
    nowhere &= partner(member) == kNoEntry || unreachable(partner(member));
  });
  return nowhere;
}

void PromptUnits::lose(uint32_t id) {
  if (role(id) == Role::none) return;
  make_unreachable(id);
  if (role(id) != Role::checkpoint) return end_at(tree_.parent_of(id));
  end_at(partner(id));
  end_at(tree_.second_parent_of(id));
}

void PromptUnits::end_at(uint32_t id) {
  while ((role(id) == Role::hybrid_prefix || role(id) == Role::hybrid_tail) && !unreachable(id) &&
         leads_nowhere(id)) {
    make_unreachable(id);
    id = tree_.parent_of(id);
  }
}

void PromptUnits::remove(uint32_t id) {
  if (id >= nodes_.size()) return;
  make_reachable(id);
  if (role(id) != Role::none) leave_unit(id);
  nodes_[id] = {.life = static_cast<uint16_t>(nodes_[id].life + 1)};
}
}  // namespace terrace
