#include "storage/policy/segments.h"

#include <algorithm>

namespace terrace {
namespace {
constexpr uint32_t kUnitsSeenMax = 1024;  // of the prefix, for one decision
/// Of the largest balance. It ends a segment of a client that never reports a request.
constexpr double kOverdraftMax = 0.25;

/// kNoEntry: the unit begins its segment.
uint32_t before_in_segment(const PromptUnits& units, uint32_t unit) {
  return units.segment(unit).continues ? units.parent(unit) : kNoEntry;
}

void refuse_segment(PromptUnits* units, uint32_t unit) {
  while (unit != kNoEntry && units->segment(unit).admission == Admission::undecided) {
    units->segment(unit).admission = Admission::refused;
    unit = before_in_segment(*units, unit);
  }
}

/// kNoEntry: the unit begins its conversation.
uint32_t before_in_conversation(const PromptUnits& units, uint32_t unit) {
  const uint32_t parent = units.parent(unit);
  if (parent == kNoEntry || units.is_checkpoint(unit)) return parent;
  return units.is_shared(parent) ? kNoEntry : parent;
}

/// Of the consecutive units that end with this one, and are on its device.
uint64_t bytes_on_device(const PromptUnits& units, uint32_t unit) {
  const std::optional<uint8_t> device = units.segment(unit).device;
  uint64_t bytes = 0;
  for (uint32_t seen = 0; unit != kNoEntry && seen < kUnitsSeenMax; ++seen) {
    if (units.segment(unit).device != device) break;
    bytes += units.bytes(unit);
    unit = units.parent(unit);
  }
  return bytes;
}
}  // namespace

Admission segment_admission(const PromptUnits& units, uint32_t unit) {
  for (uint32_t seen = 0; unit != kNoEntry && seen < kUnitsSeenMax; ++seen) {
    const Admission admission = units.segment(unit).admission;
    if (admission != Admission::undecided) return admission;
    unit = before_in_segment(units, unit);
  }
  return Admission::undecided;
}

std::vector<uint32_t> admit_segment(PromptUnits* units, uint32_t unit) {
  std::vector<uint32_t> objects;
  while (unit != kNoEntry && units->segment(unit).admission != Admission::admitted) {
    units->segment(unit).admission = Admission::admitted;
    for (uint32_t id = units->first(unit); id != kNoEntry; id = units->next(id)) {
      objects.push_back(id);
    }
    unit = units->parent(unit);
  }
  std::ranges::reverse(objects);
  return objects;
}

bool budget_admits(WriteBudget* budget, EvictionPolicy* policy, uint32_t id, double price,
                   Nanos now) {
  if (!budget->limited()) return true;
  PromptUnits& units = policy->units();
  const uint32_t unit = policy->deciding_unit(id);
  const Admission decided = segment_admission(units, unit);
  if (decided == Admission::admitted) return budget->left(now) > -kOverdraftMax;
  const bool admits = decided == Admission::undecided &&
                      budget->admits(policy->value_in(Tier::nvme, id, now), price, now);
  if (!admits) refuse_segment(&units, unit);
  return admits;
}

std::optional<uint8_t> segment_device(const PromptUnits& units, uint32_t unit) {
  const std::optional<uint8_t> own = units.segment(unit).device;
  return own ? own : inherited_device(units, unit);
}

std::optional<uint8_t> inherited_device(const PromptUnits& units, uint32_t unit) {
  uint32_t placed = before_in_conversation(units, unit);
  while (placed != kNoEntry && !units.segment(placed).device) {
    placed = before_in_conversation(units, placed);
  }
  if (placed == kNoEntry) return std::nullopt;
  const bool may_move_on = !units.is_checkpoint(unit);
  if (may_move_on && bytes_on_device(units, placed) >= kConversationBytesPerDevice) {
    return std::nullopt;
  }
  return units.segment(placed).device;
}

void move_segment(PromptUnits* units, uint32_t unit, uint8_t from, uint8_t to) {
  unit = before_in_segment(*units, unit);
  for (uint32_t seen = 0; unit != kNoEntry && seen < kUnitsSeenMax; ++seen) {
    if (units->segment(unit).device != from) return;
    units->segment(unit).device = to;
    unit = before_in_segment(*units, unit);
  }
}

void set_segment_device(PromptUnits* units, uint32_t unit, uint8_t device) {
  if (units->segment(unit).device == device) return;
  do {
    units->segment(unit).device = device;
    unit = before_in_conversation(*units, unit);
  } while (unit != kNoEntry && !units->segment(unit).device);
}
}  // namespace terrace
