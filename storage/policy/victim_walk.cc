#include "storage/policy/victim_walk.h"

#include <algorithm>
#include <limits>
#include <tuple>
#include <utility>

namespace terrace {
namespace {
using Visit = EvictionPolicy::Visit;
constexpr size_t kRisenMax = 1024;    // objects in one walk
constexpr uint32_t kRestStep = 4096;  // needed objects that are sorted together
constexpr double kFirstValue = std::numeric_limits<double>::lowest();
}  // namespace

const EndLists::End* VictimWalk::Cursor::next() {
  const ScoreHeap<EndLists::End>& ends = heap_->ends;
  if (ends.size() == 0) return nullptr;
  if (!at_) return &ends[at_.emplace(0)];
  const auto is_later = [&ends](uint32_t a, uint32_t b) { return ends[b] < ends[a]; };
  for (const uint32_t below : {2 * *at_ + 1, 2 * *at_ + 2}) {
    if (below >= ends.size()) break;
    frontier_.push_back(below);
    std::ranges::push_heap(frontier_, is_later);
  }
  if (frontier_.empty()) return nullptr;
  std::ranges::pop_heap(frontier_, is_later);
  at_ = frontier_.back();
  frontier_.pop_back();
  return &ends[*at_];
}

bool VictimWalk::Next::operator<(const Next& other) const {
  return std::tie(value, end.last_use, end.id) >
         std::tie(other.value, other.end.last_use, other.end.id);
}

VictimWalk::VictimWalk(Parts parts, Tier tier, uint32_t list)
    : parts_(std::move(parts)), tier_(tier), list_(list), planned_(parts_.tree, tier, list) {}

void VictimWalk::run(const Visitor& visit) {
  for (const EndLists::Heap& heap : parts_.lists.find(list_)->heaps) cursors_.emplace_back(&heap);
  for (Cursor& cursor : cursors_) push_from(&cursor);
  if (tier_ == parts_.units.lowest_tier()) {
    for (const uint32_t unit : parts_.units.ends_before_puts()) passed_units_.insert(unit);
  }
  if (visit_ends(visit)) visit_inner(visit);
}

void VictimWalk::push_from(Cursor* cursor) {
  const EndLists::End* const end = cursor->next();
  if (end == nullptr) return;
  double value = end->score;
  if (cursor->number() != EndLists::kByScore) {
    // An outdated place must not hide the ends behind it.
    const EndLists::Rank rank = parts_.rank_of(end->id);
    if (rank.heap == cursor->number() && rank.end.last_use == end->last_use) value = rank.value;
  }
  next_.push({value, *end, cursor});
}

VictimWalk::Next VictimWalk::current(uint32_t id) const {
  const EndLists::Rank rank = parts_.rank_of(id);
  return {rank.value, rank.end};
}

/// True: the object comes again later. The learner has learned since, or another shard was used.
bool VictimWalk::has_risen(const Next& listed) {
  if (risen_.size() == kRisenMax) return false;
  const Next exact = current(listed.end.id);
  if (exact.value <= listed.value) return false;
  risen_.push_back(listed.end.id);
  next_.push(exact);
  return true;
}

bool VictimWalk::visit_ends(const Visitor& visit) {
  while (!next_.empty()) {
    const Next its = next_.top();
    next_.pop();
    const uint32_t unit = parts_.units.of(its.end.id);
    const bool is_done = taken_units_.contains(unit) || passed_units_.contains(unit);
    if (!is_done && (its.cursor == nullptr || !has_risen(its))) {
      const bool goes_on = unit == kNoEntry ? visit_object(its.end.id, visit) != Visit::stop
                                            : visit_unit(unit, visit);
      if (!goes_on) return false;
    }
    if (its.cursor != nullptr) push_from(its.cursor);
  }
  return true;
}

bool VictimWalk::visit_unit(uint32_t unit, const Visitor& visit) {
  const PromptUnits& units = parts_.units;
  bool leaves = true;
  for (uint32_t id = units.first(unit); id != kNoEntry; id = units.next(id)) {
    if (!parts_.tree.is_in(tier_, list_, id)) continue;
    const Visit answer = visit_object(id, visit);
    if (answer == Visit::stop) return false;
    leaves &= answer == Visit::taken;
  }
  (leaves ? taken_units_ : passed_units_).insert(unit);
  const uint32_t parent = units.parent(unit);
  if (!leaves || parent == kNoEntry) return true;
  // Otherwise one walk would take the checkpoints of many prompts, where one prompt is enough.
  const bool is_stranded = tier_ == units.lowest_tier() &&
                           !units.is_needed(parent, tier_, list_, &taken_units_) &&
                           units.strands_parent(unit);
  for (uint32_t id = units.first(parent); id != kNoEntry; id = units.next(id)) {
    if (!parts_.tree.is_in(tier_, list_, id) || !planned_.is_bare(id)) continue;
    if (is_stranded) {
      next_.push({kFirstValue, current(id).end});
    } else {
      push_if_end(id);
    }
    break;
  }
  return true;
}

Visit VictimWalk::visit_object(uint32_t id, const Visitor& visit) {
  const Visit answer = visit(id);
  if (answer == Visit::stop) return answer;
  if (!parts_.lists.is_end(id)) visited_inner_.push_back(id);
  if (answer == Visit::passed) return answer;
  for (const uint32_t parent : {planned_.take(id), planned_.take_too(id)}) {
    if (parent != kNoEntry) push_if_end(parent);
  }
  return answer;
}

/// All objects that follow `id` will leave, but its unit may have other children.
void VictimWalk::push_if_end(uint32_t id) {
  if (parts_.lists.is_end(id)) return;  // its heap has it
  const uint32_t unit = parts_.units.of(id);
  if (unit != kNoEntry && parts_.units.is_needed(unit, tier_, list_, &taken_units_)) return;
  next_.push(current(id));
}

void VictimWalk::visit_inner(const Visitor& visit) {
  const EndLists::List& there = *parts_.lists.find(list_);
  std::unordered_set<uint32_t> staying;
  if (tier_ == parts_.units.lowest_tier()) staying = parts_.units.prefixes_of_puts();
  std::ranges::sort(visited_inner_);
  std::vector<std::pair<Nanos, uint32_t>> some;
  for (uint32_t at = 0; at < there.inner_size;) {
    some.clear();
    for (; at < there.inner_size && some.size() < kRestStep; ++at) {
      const uint32_t id = there.inner[at];
      if (staying.contains(parts_.units.of(id))) continue;
      if (std::ranges::binary_search(visited_inner_, id)) continue;
      some.emplace_back(parts_.rank_of(id).end.last_use, id);
    }
    std::ranges::sort(some);
    for (const auto& [last_use, id] : some) {
      if (visit(id) == Visit::stop) return;
    }
  }
}
}  // namespace terrace
