#include "client/copies/prompt_tree.h"

#include <algorithm>
#include <bit>
#include <numeric>
#include <unordered_map>

#include "base/cold_key.h"
#include "base/limits.h"
#include "cluster/prompt_search.h"

namespace terrace {
namespace {

/// Like kForksOfSharedMin, for the successors of another kind than their step. Each turn of a
/// conversation can leave a tail behind the same run.
constexpr uint32_t kTailsOfSharedMin = 8;

/// The number of items before each item. Clients name the parents, so they may form a cycle, which
/// this cuts.
template <class Item>
std::vector<uint32_t> depths_of(std::vector<Item>* items) {
  constexpr uint32_t kOnPath = kNoObject - 1;
  std::vector<uint32_t> depth(items->size(), kNoObject);
  std::vector<uint32_t> path;
  for (uint32_t first = 0; first < items->size(); ++first) {
    for (uint32_t at = first; at != kNoObject && depth[at] == kNoObject; at = (*items)[at].parent) {
      depth[at] = kOnPath;
      path.push_back(at);
    }
    for (; !path.empty(); path.pop_back()) {
      uint32_t& parent = (*items)[path.back()].parent;
      if (parent != kNoObject && depth[parent] == kOnPath) parent = kNoObject;
      depth[path.back()] = parent == kNoObject ? 0 : depth[parent] + 1;
    }
  }
  return depth;
}

std::vector<uint32_t> parents_first(const std::vector<uint32_t>& depths) {
  std::vector<uint32_t> order(depths.size());
  std::iota(order.begin(), order.end(), 0);
  std::ranges::stable_sort(order, {}, [&depths](uint32_t index) { return depths[index]; });
  return order;
}

bool is_of_checkpoint(const ListedObject& object) {
  return object.position.kind == UnitKind::checkpoint && object.position.before != 0;
}

/// The unit whose step the object joins. 0: it has no position.
uint64_t unit_of_step(const ListedObject& object) {
  return is_of_checkpoint(object) ? object.position.before : object.position.unit;
}

/// A unit has all ranks of a conversation, so its chain need not stay with others of its length.
std::pair<uint64_t, uint32_t> shape_of(const ListedObject& end, uint32_t depth) {
  if (end.session != 0) return {end.session, 0};
  if (end.position.known()) return {unit_of_step(end), 0};
  return {0, depth};
}
}  // namespace

PromptTree::PromptTree(std::vector<ListedObject> objects) : objects_(std::move(objects)) {
  const std::vector<uint32_t> depths = depths_of(&objects_);
  mark_hints(depths);
  form_steps(parents_first(depths));
  form_chains();
}

void PromptTree::mark_hints(const std::vector<uint32_t>& depths) {
  std::vector<uint32_t> successors(objects_.size());
  for (const ListedObject& object : objects_) {
    if (object.parent != kNoObject) ++successors[object.parent];
  }
  for (uint32_t index = 0; index < objects_.size(); ++index) {
    ListedObject& object = objects_[index];
    const uint32_t siblings = object.parent == kNoObject ? 0 : successors[object.parent];
    object.needs_hint = !object.hashed && (siblings != 1 || std::has_single_bit(depths[index]));
  }
}

/// `order`: of the objects, parents first.
void PromptTree::form_steps(const std::vector<uint32_t>& order) {
  std::unordered_map<uint64_t, uint32_t> step_of_unit;
  std::vector<uint32_t> step_of(objects_.size());
  const auto find_step = [&](const ListedObject& object) {
    const bool has_parent = object.parent != kNoObject;
    if (has_parent && object.key == cold_key(objects_[object.parent].key)) {
      return step_of[object.parent];
    }
    const auto next = static_cast<uint32_t>(steps_.size());
    const uint64_t unit = unit_of_step(object);
    return unit == 0 ? next : step_of_unit.try_emplace(unit, next).first->second;
  };
  for (const uint32_t index : order) {
    step_of[index] = find_step(objects_[index]);
    if (step_of[index] == steps_.size()) steps_.emplace_back();
    steps_[step_of[index]].objects.push_back(index);
  }
  for (uint32_t index = 0; index < objects_.size(); ++index) {
    const ListedObject& object = objects_[index];
    Step& step = steps_[step_of[index]];
    if (object.parent != kNoObject && step_of[object.parent] != step_of[index]) {
      step.needs.push_back(step_of[object.parent]);
    }
    if (!object.position.known() || is_of_checkpoint(object)) continue;
    step.kind = object.position.kind;
    const auto before = step_of_unit.find(object.position.before);
    if (before != step_of_unit.end()) step.parent = before->second;
  }
  for (Step& step : steps_) {
    if (step.parent != kNoObject) step.needs.insert(step.needs.begin(), step.parent);
    if (!step.needs.empty()) step.parent = step.needs.front();
  }
}

/// A step that another one needs is no end, so it goes only with that step.
std::vector<bool> PromptTree::find_ends() const {
  std::vector<bool> is_needed(steps_.size());
  for (const Step& step : steps_) {
    for (const uint32_t needed : step.needs) is_needed[needed] = true;
  }
  std::vector<bool> is_end(steps_.size());
  std::unordered_set<uint32_t> taken;
  // Only steps that need each other remain for the second pass.
  for (const bool needed : {false, true}) {
    for (uint32_t index = 0; index < steps_.size(); ++index) {
      if (is_needed[index] == needed) is_end[index] = !take_prefix(index, &taken).empty();
    }
  }
  return is_end;
}

void PromptTree::form_chains() {
  struct Successors {
    uint32_t of_its_kind = 0;
    uint32_t others = 0;
  };
  const std::vector<uint32_t> depths = depths_of(&steps_);
  std::vector<Successors> successors(steps_.size());
  const auto siblings_of = [&](const Step& step) -> uint32_t& {
    Successors& all = successors[step.parent];
    return step.kind == steps_[step.parent].kind ? all.of_its_kind : all.others;
  };
  for (const Step& step : steps_) {
    if (step.parent != kNoObject) ++siblings_of(step);
  }
  const auto begins_chain = [&](const Step& step) {
    if (step.parent == kNoObject) return true;
    const bool has_parents_kind = step.kind == steps_[step.parent].kind;
    return siblings_of(step) >= (has_parents_kind ? kForksOfSharedMin : kTailsOfSharedMin);
  };
  const std::vector<bool> is_end = find_ends();
  std::vector<uint32_t> chain_of(steps_.size());
  for (const uint32_t index : parents_first(depths)) {
    const Step& step = steps_[index];
    const bool begins = begins_chain(step);
    chain_of[index] = begins ? static_cast<uint32_t>(chains_.size()) : chain_of[step.parent];
    if (begins) chains_.emplace_back();
    BlockChain& chain = chains_[chain_of[index]];
    add_to_chain(step, &chain);
    if (!is_end[index]) continue;
    chain.ends.push_back(index);
    for (const uint32_t object : step.objects) {
      chain.value = std::max(chain.value, objects_[object].value);
    }
    chain.shape = shape_of(objects_[step.objects.front()], depths[index]);
  }
  std::erase_if(chains_, [](const BlockChain& chain) { return chain.ends.empty(); });
}

/// The step is at least as deep as those that the chain has.
void PromptTree::add_to_chain(const Step& step, BlockChain* chain) const {
  for (const uint32_t index : step.objects) {
    // A node stores an object in whole sectors, after a sector for its header.
    const uint64_t sectors = (objects_[index].bytes + kSectorBytes - 1) / kSectorBytes;
    chain->bytes += (sectors + 1) * kSectorBytes;
  }
  // A node on which the conversation has continued has its runs, but not its former tails.
  const bool has_run =
      chain->last != kNoObject && objects_[chain->last].position.kind == UnitKind::run;
  if (has_run && step.kind != UnitKind::run) return;
  // A single chunk can have the unit of a run, but it is smaller.
  chain->last = std::ranges::max(step.objects, {}, [this](uint32_t index) {
    const ListedObject& object = objects_[index];
    return std::pair(object.position.known() && !is_of_checkpoint(object), object.bytes);
  });
}

std::vector<uint32_t> PromptTree::take_prefix(uint32_t end,
                                              std::unordered_set<uint32_t>* taken) const {
  struct Visit {
    uint32_t step = 0;
    size_t needs_taken = 0;
  };
  std::vector<uint32_t> prefix;
  std::vector<Visit> path;  // a prompt is too long for a recursion
  if (taken->insert(end).second) path.push_back({end});
  while (!path.empty()) {
    const Step& step = steps_[path.back().step];
    if (path.back().needs_taken < step.needs.size()) {
      const uint32_t needed = step.needs[path.back().needs_taken++];
      if (taken->insert(needed).second) path.push_back({needed});
      continue;
    }
    prefix.insert(prefix.end(), step.objects.begin(), step.objects.end());
    path.pop_back();
  }
  return prefix;
}
}  // namespace terrace
