#include "storage/placement/segment_devices.h"

#include "storage/nvme/nvme_tier.h"
#include "storage/policy/segments.h"

namespace terrace {

std::optional<uint16_t> choose_segment_device(uint32_t unit, uint64_t bytes, PromptUnits* units,
                                              NvmeTier* nvme) {
  if (unit == kNoEntry || !nvme->has_several_devices()) return std::nullopt;
  const auto can_take = [nvme, bytes](std::optional<uint16_t> candidate) {
    return candidate && nvme->can_take(*candidate, bytes);
  };
  const std::optional<uint8_t> former = segment_device(*units, unit);
  std::optional<uint16_t> device = former;
  if (!can_take(device)) {
    // If a segment loses its device between the saves of two ranks, its units move together.
    device = inherited_device(*units, unit);
    if (!can_take(device)) device = nvme->best_device();
  }
  if (!device) return std::nullopt;
  const auto chosen = static_cast<uint8_t>(*device);
  if (former && former != chosen) move_segment(units, unit, *former, chosen);
  set_segment_device(units, unit, chosen);
  return device;
}
}  // namespace terrace
