// Keeps each conversation on one NVMe device, so that a dead device costs its share of the prompts,
// and not a part of every prompt. Thread-confined.
#pragma once
#include <cstdint>
#include <optional>

namespace terrace {

class NvmeTier;
class PromptUnits;

/// The device for the next object of the unit, which has `bytes`. Nullopt: any device, because the
/// unit is kNoEntry or the tier has no choice.
std::optional<uint16_t> choose_segment_device(uint32_t unit, uint64_t bytes, PromptUnits* units,
                                              NvmeTier* nvme);
}  // namespace terrace
