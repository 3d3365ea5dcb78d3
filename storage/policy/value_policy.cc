#include "storage/policy/value_policy.h"

#include <algorithm>
#include <cmath>
#include <queue>

namespace terrace {
namespace {

constexpr double kLeastDensity = 1e-12;  // of class 0; doubles with each class
constexpr uint32_t kSkipMax = 256;       // parents skipped to find an object without children
}  // namespace

uint32_t ValuePolicy::class_of(uint32_t id) const {
  const UseRecords::Object& object = records_[id];
  const double octave =
      std::floor(std::log2(std::max<double>(object.density, kLeastDensity) / kLeastDensity));
  const auto density = static_cast<uint32_t>(std::min<double>(octave, kDensityClasses - 1));
  return static_cast<uint32_t>(GapHistogram::class_of(object.history)) * kDensityClasses + density;
}

uint64_t ValuePolicy::key_of(uint32_t list, uint32_t object_class) {
  return uint64_t{list} << 10 | object_class;
}

void ValuePolicy::known(uint32_t id, const ObjectWorth& worth, Nanos now) {
  records_.known(id, worth, now);
  tree_.add(id);
}

void ValuePolicy::known_again(uint32_t id, const ObjectWorth& worth, Nanos now) {
  records_.known_again(id, worth, now);
  tree_.add(id);
}

/// Recovery finds objects in any order, but only the oldest of each list is considered.
void ValuePolicy::recall_over() {
  const std::vector<uint32_t> ids = records_.recall_over();
  for (TierState& tier : tiers_) {
    if (tier.lists.empty()) continue;
    for (const uint32_t id : ids) tier.order.touch(id);
  }
}

void ValuePolicy::forgotten(uint32_t id) {
  records_.forgotten(id);
  tree_.remove(id);
}

void ValuePolicy::used(uint32_t id, Nanos now) {
  const uint32_t before = class_of(id);
  records_.used(id, now);
  const uint32_t after = class_of(id);
  for (size_t i = 0; i < kTierCount; ++i) {
    const Tier tier{static_cast<uint8_t>(i)};
    if (!state(tier).order.contains(id)) continue;
    if (before == after) {
      state(tier).order.touch(id);
    } else {
      unlink(tier, id, before);
      link(tier, id);
    }
  }
}

void ValuePolicy::reweigh(uint32_t id, float factor) {
  const uint32_t before = class_of(id);
  records_.reweigh(id, factor);
  if (class_of(id) == before) return;
  for (size_t i = 0; i < kTierCount; ++i) {
    const Tier tier{static_cast<uint8_t>(i)};
    if (!state(tier).order.contains(id)) continue;
    unlink(tier, id, before);
    link(tier, id);
  }
}

void ValuePolicy::follows(uint32_t id, uint32_t parent) {
  const uint32_t before = tree_.parent_of(id);
  if (tree_.follow(id, parent)) lost_child(before);
}

/// A walk does not look at the parents again that an earlier one passed, unless it is told.
void ValuePolicy::lost_child(uint32_t parent) {
  if (parent == kNoEntry) return;
  for (size_t i = 0; i < kTierCount; ++i) {
    if (!needed(Tier{static_cast<uint8_t>(i)}, parent)) tiers_[i].order.ask_again(parent);
  }
}

void ValuePolicy::entered(Tier tier, uint32_t list, uint32_t id) {
  tree_.enter(tier, list, id);
  link(tier, id);
}

/// Adds the copy as the youngest of its list and class.
void ValuePolicy::link(Tier tier, uint32_t id) {
  const uint32_t list = tree_.list_of(tier, id);
  const uint32_t its_class = class_of(id);
  TierState& there = state(tier);
  there.order.push_youngest(id, key_of(list, its_class));
  ++there.lists[list].size;
  ++there.lists[list].of_class[its_class];
}

void ValuePolicy::unlink(Tier tier, uint32_t id, uint32_t its_class) {
  TierState& there = state(tier);
  there.order.remove(id);
  const auto it = there.lists.find(tree_.list_of(tier, id));
  --it->second.of_class[its_class];
  if (--it->second.size == 0) there.lists.erase(it);
}

void ValuePolicy::left(Tier tier, uint32_t id) {
  if (!tree_.has(tier, id)) return;
  unlink(tier, id, class_of(id));
  tree_.leave(tier, id);
  lost_child(tree_.parent_of(id));
}

void ValuePolicy::walk(Tier tier, uint32_t list, Nanos now,
                       const std::function<Visit(uint32_t id)>& visit) const {
  const TierState& there = state(tier);
  const auto classes = there.lists.find(list);
  if (classes == there.lists.end()) return;
  struct Next {
    double value;
    uint32_t id;
    bool from_list;
    bool operator<(const Next& other) const {  // lowest value on top, then the lower id
      return value != other.value ? value > other.value : id > other.id;
    }
  };
  std::priority_queue<Next> heap;
  const auto push_leaf = [&](uint32_t id) {  // the first object without children, from `id` on
    uint32_t skipped = 0;
    while (id != kNoEntry && needed(tier, id) && ++skipped < kSkipMax) {
      id = there.order.younger(id);
    }
    if (id != kNoEntry && !needed(tier, id)) heap.push({value(id, now), id, true});
  };
  for (uint32_t c = 0; c < kClasses; ++c) {
    if (classes->second.of_class[c] == 0) continue;
    push_leaf(there.order.oldest_not(key_of(list, c), kSkipMax,
                                     [&](uint32_t id) { return needed(tier, id); }));
  }
  std::unordered_set<uint32_t> shown;
  PlannedLeaves planned(tree_, tier, list);
  while (!heap.empty()) {
    const Next next = heap.top();
    heap.pop();
    const Visit answer = visit(next.id);
    if (answer == Visit::stop) return;
    shown.insert(next.id);
    if (next.from_list) push_leaf(there.order.younger(next.id));
    if (answer == Visit::passed) continue;
    const uint32_t parent = planned.take(next.id);
    if (parent != kNoEntry) heap.push({value(parent, now), parent, false});
  }
  walk_rest(there, list, visit, shown);
}

/// Visits the remaining objects: parents whose children are in use, and objects behind too many
/// parents of their class.
void ValuePolicy::walk_rest(const TierState& there, uint32_t list,
                            const std::function<Visit(uint32_t id)>& visit,
                            const std::unordered_set<uint32_t>& shown) const {
  for (uint32_t c = 0; c < kClasses; ++c) {
    for (uint32_t id = there.order.oldest(key_of(list, c)); id != kNoEntry;
         id = there.order.younger(id)) {
      if (!shown.contains(id) && visit(id) == Visit::stop) return;
    }
  }
}

double ValuePolicy::value(uint32_t id, Nanos now) const {
  return records_.rate(id, now) * records_[id].density;
}

bool ValuePolicy::worth(uint32_t id, Tier tier, double price, Nanos now) const {
  return price == 0 || needed(tier, id) || value(id, now) > price;
}

PolicyFacts ValuePolicy::facts(uint32_t id, Nanos now) const {
  PolicyFacts facts;
  records_.describe(id, &facts);
  tree_.describe(id, &facts);
  facts.uses_per_s = records_.rate(id, now);
  return facts;
}

uint64_t ValuePolicy::size(Tier tier, uint32_t list) const {
  const auto it = state(tier).lists.find(list);
  return it == state(tier).lists.end() ? 0 : it->second.size;
}

uint64_t ValuePolicy::memory_bytes() const {
  uint64_t bytes = records_.memory_bytes() + tree_.memory_bytes();
  for (const TierState& tier : tiers_) bytes += tier.order.memory_bytes();
  return bytes;
}
}  // namespace terrace
