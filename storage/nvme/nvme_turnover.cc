// The turnover of the devices, by which a full tier spreads its writes.
#include <algorithm>
#include <vector>

#include "storage/nvme/nvme_device_state.h"
#include "storage/nvme/nvme_tier.h"

namespace terrace {
namespace {
/// A device gets all new conversations until it has caught up, so none may be further behind.
constexpr double kTurnoverSpreadMax = 0.5;
}  // namespace

bool NvmeTier::takes_turns(const Unit& unit) const {
  if (!usable(unit)) return false;
  const uint64_t capacity = unit.map->capacity_bytes();
  return unit.map->held_bytes() < capacity - capacity / kFullShare;
}

double NvmeTier::median_turnover() const {
  std::vector<double> turnovers;
  for (const auto& unit : units_) {
    if (takes_turns(*unit)) turnovers.push_back(unit->turnover);
  }
  if (turnovers.empty()) return 0;
  std::ranges::sort(turnovers);
  return turnovers[(turnovers.size() - 1) / 2];
}

double NvmeTier::excess_turnover(const Unit& unit, double median) const {
  return takes_turns(unit) ? unit.turnover - median : kTurnoverSpreadMax;
}

void NvmeTier::add_turnover(Unit* unit, uint64_t bytes) {
  if (!has_several_devices() || bytes == 0) return;
  const uint64_t capacity = unit->map->capacity_bytes();
  const uint64_t held = std::min(capacity, unit->map->held_bytes());
  const uint64_t evictable = capacity - held + bytes;  // the new space is held while it is written
  unit->turnover += static_cast<double>(bytes) / static_cast<double>(evictable);
  for (const auto& other : units_) {
    // A device that was away must not get all new conversations when it returns.
    const double least =
        takes_turns(*other) ? unit->turnover - kTurnoverSpreadMax : median_turnover();
    other->turnover = std::max(other->turnover, least);
  }
}
}  // namespace terrace
