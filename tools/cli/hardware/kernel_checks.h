// Runs each kernel of the library on seeded cases, and compares every byte with what a CPU
// computes. kDataLoss names the first case that differs. All overwrite the rig's memories, and
// block.
#pragma once
#include "tools/cli/hardware/gpu_rig.h"

namespace terrace {

/// Pieces of any size and alignment, in both directions.
Status check_copy_kernel(const GpuRig& rig);
Status check_checksum_kernel(const GpuRig& rig);
/// Planes of all types: exact, from the hot part alone, and with a cold part that is cut.
Status check_decode_kernel(const GpuRig& rig);
Status check_document_kernels(const GpuRig& rig);
}  // namespace terrace
