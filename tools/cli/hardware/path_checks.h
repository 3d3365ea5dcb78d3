// Saves and loads the blocks of a paged cache in a GPU's memory, as an engine does, through a node
// that runs only for this check.
#pragma once
#include <span>

#include "client/types.h"
#include "tools/cli/hardware/gpu_rig.h"
#include "tools/cli/hardware/hardware.h"

namespace terrace {

struct GpuPath {
  enum class Kind : uint8_t { dram_views, coded, hbm_views, host_ring, device_ring };
  const char* name;
  Kind kind;
  DataPath data_path;
};
std::span<const GpuPath> gpu_paths();

/// Compares every byte, and makes sure that the bytes took this path. A path that the machine lacks
/// is a warning, and one that gives an error or wrong bytes a failure. The rig has twice `bytes`.
void check_path(const GpuRig& rig, const GpuPath& path, uint64_t bytes,
                const std::string& transport_options, HardwareReport* report);
}  // namespace terrace
