#include "storage/placement/segment_devices.h"

#include "storage/nvme/nvme_tier.h"
#include "storage/policy/segments.h"

namespace terrace {

std::optional<uint16_t> choose_segment_device(uint32_t unit, uint64_t bytes, PromptUnits* units,
                                              NvmeTier* nvme) {
  if (unit == kNoEntry || !nvme->has_several_devices()) return std::nullopt;
  std::optional<uint16_t> device = segment_device(*units, unit);
  if (!device || !nvme->can_take(*device, bytes)) device = nvme->best_device();
  if (device) set_segment_device(units, unit, static_cast<uint8_t>(*device));
  return device;
}
}  // namespace terrace
