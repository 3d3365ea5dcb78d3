// Finds the units that no prefix reaches after a loss, and after its repair.
#include <algorithm>
#include <vector>

#include "storage/policy/prompt_units.h"

namespace terrace {
namespace {
constexpr size_t kUnitsBehindGapMax = 4096;  // that one loss marks
constexpr size_t kLossesRemembered = 1024;
constexpr Nanos kOneRequest = seconds(60);  // from its lookup to its load
constexpr Nanos kOneSave = seconds(10);     // from the first rank's put of a unit to the last one's
constexpr size_t kLostNamesMax = 64;        // of a unit
}  // namespace

/// One request computes a shared prefix again for all others, so its loss is no gap.
bool PromptUnits::is_behind_gap(uint32_t unit) const {
  const uint32_t before = parent(unit);
  return before != kNoEntry && units_[before].unreachable && !is_shared(before);
}

void PromptUnits::set_unreachable(uint32_t unit, bool unreachable) {
  if (units_[unit].unreachable == unreachable) return;
  units_[unit].unreachable = unreachable;
  units_[unit].lacks_checkpoint = false;
  change(unit);
  change(parent(unit));
  for (uint32_t id = first(unit); id != kNoEntry && on_reach_; id = next(id)) {
    on_reach_(id, unreachable);
  }
}

/// Of the unit and of those behind it.
void PromptUnits::set_unreachable_from(uint32_t unit, bool unreachable) {
  if (units_[unit].unreachable == unreachable) return;
  std::vector<uint32_t> found{unit};
  for (size_t i = 0; i < found.size(); ++i) {
    set_unreachable(found[i], unreachable);
    if (unreachable && is_shared(found[i])) continue;
    for (uint32_t child = units_[found[i]].first_child;
         child != kNoEntry && found.size() < kUnitsBehindGapMax;
         child = units_[child].next_sibling) {
      if (units_[child].unreachable != unreachable && !is_torn(child)) found.push_back(child);
    }
  }
}

/// Whether a put, a prefill or a later request has a use for a run before the unit `lost`.
bool PromptUnits::outlives(uint32_t run, uint32_t lost) const {
  const Unit& its = units_[run];
  return its.reserved > 0 || its.segment.grows || its.last_use > last_use(lost) + kOneRequest;
}

uint32_t PromptUnits::first_reachable_child(uint32_t unit) const {
  uint32_t child = units_[unit].first_child;
  while (child != kNoEntry && (units_[child].unreachable || is_vacant(child)))
    child = units_[child].next_sibling;
  return child;
}

bool PromptUnits::strands_parent(uint32_t unit) const {
  const Unit& its = units_[unit];
  if (!its.is_hybrid || its.unreachable || its.is_claimed || its.parent == kNoEntry) return false;
  if (outlives(its.parent, unit)) return false;
  // A put that waits for room will need the parent.
  uint32_t child = units_[its.parent].first_child;
  while (child != kNoEntry && units_[child].reserved == 0) child = units_[child].next_sibling;
  return child == kNoEntry;
}

void PromptUnits::reconnect(uint32_t unit) {
  if (!is_behind_gap(unit) && !is_torn(unit)) set_unreachable_from(unit, false);
}

/// The put of a lost object begins a new save of its unit. Another one comes from a slower rank,
/// and does not make the unit whole.
void PromptUnits::note_put(uint32_t unit, uint64_t name, Nanos now) {
  if (!is_torn(unit)) return;
  const TornSave& save = torn_.at(unit);
  const bool was_lost = std::ranges::find(save.lost_names, name) != save.lost_names.end();
  if (was_lost || now - save.since >= kOneSave) torn_.erase(unit);
}

/// Of the unit with this name and its checkpoints, the unit first. A request need not name the
/// checkpoint that it will save.
std::vector<uint32_t> PromptUnits::torn_units_at(uint64_t name) {
  const uint32_t unit = torn_.empty() ? kNoEntry : find(name);
  if (unit == kNoEntry) return {};
  std::vector<uint32_t> torn;
  if (is_torn(unit)) torn.push_back(unit);
  for (const uint32_t checkpoint : checkpoints_at(unit)) {
    if (is_torn(checkpoint)) torn.push_back(checkpoint);
  }
  return torn;
}

std::optional<Nanos> PromptUnits::torn_since(uint64_t name) {
  std::optional<Nanos> first;
  for (const uint32_t unit : torn_units_at(name)) {
    first = std::min(first.value_or(Nanos::max()), torn_.at(unit).since);
  }
  return first;
}

void PromptUnits::note_miss(uint64_t name, Nanos asked) {
  for (const uint32_t unit : torn_units_at(name)) {
    if (asked <= torn_.at(unit).since) continue;
    torn_.erase(unit);
    if (!is_vacant(unit)) reconnect(unit);
  }
}

/// The runs before a put may have been unreachable only because no checkpoint followed them.
void PromptUnits::revive_prefix(uint32_t unit) {
  uint32_t first = unit;
  for (size_t seen = 0; is_behind_gap(first); ++seen) {
    first = parent(first);
    if (!units_[first].lacks_checkpoint || seen == kUnitsBehindGapMax) return;
  }
  if (is_torn(unit)) return;
  for (uint32_t run = parent(unit); run != parent(first); run = parent(run)) {
    set_unreachable(run, false);
  }
}

void PromptUnits::set_grows(uint32_t unit, bool lacks_child, const std::function<Nanos()>& asked) {
  bool grows = lacks_child;
  uint32_t child = units_[unit].first_child;
  for (uint32_t seen = 0; grows && child != kNoEntry && seen < kChildrenSeenMax; ++seen) {
    if (is_torn(child) && !is_checkpoint(child)) grows = torn_.at(child).since < asked();
    child = units_[child].next_sibling;
  }
  segment(unit).grows = grows;
}

void PromptUnits::remember_loss(uint32_t unit) {
  if (units_[unit].is_remembered) return;
  units_[unit].is_remembered = true;
  lost_.push_back(unit);
  if (lost_.size() <= kLossesRemembered) return;
  units_[lost_.front()].is_remembered = false;
  torn_.erase(lost_.front());
  free_if_unused(lost_.front());
  lost_.pop_front();
}

void PromptUnits::lose(uint32_t unit, uint64_t name, Nanos now) {
  if (unit == kNoEntry) return;
  const bool is_being_saved = segment(unit).is_open && last_use(unit) > now - kOneSave;
  if (is_being_saved || !is_checkpoint(unit)) remember_loss(unit);
  if (is_being_saved) {
    TornSave& save = torn_.try_emplace(unit, TornSave{now}).first->second;
    if (save.lost_names.size() < kLostNamesMax) save.lost_names.push_back(name);
    if (!is_checkpoint(unit) && parent(unit) != kNoEntry) segment(parent(unit)).grows = false;
  }
  units_[unit].lacks_checkpoint = false;
  if (units_[unit].unreachable) return;
  set_unreachable_from(unit, true);
  if (!units_[unit].is_hybrid) return;
  // A model with windows or states cannot use the runs behind its last checkpoint.
  for (uint32_t run = parent(unit); run != kNoEntry; run = parent(run)) {
    if (outlives(run, unit) || units_[run].unreachable) break;
    if (first_reachable_child(run) != kNoEntry) break;
    set_unreachable(run, true);
    units_[run].lacks_checkpoint = true;
  }
}
}  // namespace terrace
