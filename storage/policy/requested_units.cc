#include "storage/policy/requested_units.h"

#include <algorithm>

namespace terrace {

void RequestedUnits::join(const PromptUse& part, std::span<const uint32_t> ids, Nanos asked) {
  asked_ = asked;
  if (part.places.empty()) return join_first_part(part, ids);
  if (!part.cold && part.kind != PartKind::other) join_other_part(part, ids);
}

bool RequestedUnits::is_in_run(uint32_t id, size_t place) const {
  const uint32_t unit = id == kNoEntry ? kNoEntry : units_->of(id);
  return unit != kNoEntry && place < runs_.size() && units_->name(unit) == runs_[place].unit;
}

PromptPosition RequestedUnits::position_of_put(uint64_t name, const PromptPosition& stated) {
  if (stated.known() && stated.kind != UnitKind::block) return stated;
  const PromptPosition missed = find_missed(name).position;
  if (!stated.known()) return missed;
  // A window or a state where prompts branch is saved as plain blocks, so that nothing replaces it.
  if (missed.kind != UnitKind::checkpoint) return stated;
  const bool is_inside_run = !units_->has(stated.unit) && units_->has(missed.before);
  return {UnitKind::checkpoint, ~stated.unit, is_inside_run ? missed.before : stated.unit};
}

std::optional<Nanos> RequestedUnits::time_of_miss(uint64_t name) const {
  const Missed missed = find_missed(name);
  return missed.position.known() ? std::optional(missed.asked) : std::nullopt;
}

RequestedUnits::Missed RequestedUnits::find_missed(uint64_t name) const {
  if (missed_.size() == 0) return {};
  const Set& set = missed_[name % kSets];
  const auto found = std::ranges::find(set, name, &Missed::name);
  return found == set.end() ? Missed() : *found;
}

void RequestedUnits::note_missed(uint64_t name, const PromptPosition& position) {
  missed_.grow_to(kSets);
  Set& set = missed_[name % kSets];
  std::shift_right(set.begin(), set.end(), 1);
  set.front() = {name, position, asked_};
}

/// Returns the position that the object has afterwards.
PromptPosition RequestedUnits::join_one(uint32_t id, uint64_t name,
                                        const PromptPosition& position) {
  if (id == kNoEntry) {
    note_missed(name, position);
    return position;
  }
  units_->join(id, position, 0);
  const uint32_t unit = units_->of(id);
  if (unit == kNoEntry) return position;
  units_->adopt(unit, position.before);
  return units_->position(unit);
}

void RequestedUnits::join_first_part(const PromptUse& part, std::span<const uint32_t> ids) {
  runs_.clear();
  if (part.kind != PartKind::runs) return;
  for (size_t i = 0; i < ids.size(); ++i) {
    const uint64_t before = runs_.empty() ? 0 : runs_.back().unit;
    runs_.push_back(join_one(ids[i], part.names[i], {UnitKind::run, part.names[i], before}));
  }
}

void RequestedUnits::join_other_part(const PromptUse& part, std::span<const uint32_t> ids) {
  const bool is_tail = part.kind == PartKind::tail;
  uint64_t before = 0;
  for (size_t i = 0; i < ids.size() && part.places[i] < runs_.size(); ++i) {
    const PromptPosition& run = runs_[part.places[i]];
    if (part.kind == PartKind::runs) {
      join_one(ids[i], part.names[i], run);
      continue;
    }
    // Only its own name tells a tail or a checkpoint from those of other prompts behind that run.
    const UnitKind kind = is_tail ? UnitKind::block : UnitKind::checkpoint;
    if (i == 0 || !is_tail) before = run.unit;
    before = join_one(ids[i], part.names[i], {kind, part.names[i], before}).unit;
  }
}
}  // namespace terrace
