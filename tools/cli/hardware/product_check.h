// Times a matrix product alone and beside the copy kernel, which shows what loads cost a model.
#pragma once
#include "tools/cli/hardware/gpu_rig.h"
#include "tools/cli/hardware/hardware.h"

namespace terrace {

/// Adds one check for each of several limits of the copy's processors. The rig has twice `bytes`.
void check_product(const GpuRig& rig, uint64_t bytes, HardwareReport* report);
}  // namespace terrace
