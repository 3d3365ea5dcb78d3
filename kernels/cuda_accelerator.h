// The accelerator on a GPU. It loads the NVIDIA driver at run time, so it is always built.
#pragma once
#include "kernels/accelerator.h"

namespace terrace {

/// Uses the GPU with this ordinal, and creates the device's primary context in this process. Errors
/// are the driver's, with its message. The calling thread keeps the device
/// that it has selected, here and in all functions of the accelerator.
DeviceResult make_cuda_accelerator(int ordinal, std::unique_ptr<Accelerator>* out);

/// Selects the device for all CUDA calls of this thread. Its primary context then stays until the
/// process ends.
DeviceResult select_cuda_device(int ordinal);
}  // namespace terrace
