// The decisions that a node makes once for a *segment*: the units that one request adds to a
// prompt. A unit is in the segment of its parent if no request has used the parent since its put.
// A checkpoint always is. No I/O.
#pragma once
#include <cstdint>
#include <optional>
#include <vector>

#include "base/limits.h"
#include "storage/policy/prompt_units.h"
#include "storage/policy/write_budget.h"

namespace terrace {

/// So much of a conversation lies on one device, which reads it in under a second. The next units
/// go to another device, and a load reads from both at once.
inline constexpr uint64_t kConversationBytesPerDevice = 4 * kGiB;

/// Whether NVMe takes the segment of the unit.
Admission segment_admission(const PromptUnits& units, uint32_t unit);
/// Also admits all units before it. Returns the objects of those that were not admitted yet, in the
/// order of the prompt.
std::vector<uint32_t> admit_segment(PromptUnits* units, uint32_t unit);
/// Whether the budget allows the write of an object that is worth the `price` of its space. The
/// first object of a segment decides for all. A refusal holds until a request uses the segment, or
/// a later segment is admitted.
bool budget_admits(WriteBudget* budget, EvictionPolicy* policy, uint32_t id, double price,
                   Nanos now);

/// The device of the unit's conversation. Nullopt: the unit may go to any device.
std::optional<uint8_t> segment_device(const PromptUnits& units, uint32_t unit);
/// The same as if the unit had no device of its own yet.
std::optional<uint8_t> inherited_device(const PromptUnits& units, uint32_t unit);
/// Changes the device for the further objects of the units before this one in its segment.
void move_segment(PromptUnits* units, uint32_t unit, uint8_t from, uint8_t to);
/// Also for the units of its conversation before it that have no device yet.
void set_segment_device(PromptUnits* units, uint32_t unit, uint8_t device);
}  // namespace terrace
