// The engine's GPU, through the NVIDIA driver. Always built; this header does not need CUDA.
#pragma once
#include <memory>
#include <string>
#include <vector>

#include "kernels/cuda_gpu.h"
#include "kernels/engine/engine_device.h"

namespace terrace {

/// Uses the primary context of the GPU with this ordinal, as the CUDA runtime and torch do. Threads
/// keep the context that they have selected. A launch is one kernel on at most 16 processors, or
/// one batch of the copy engines if the pieces are few and large. Without its kernels the device
/// copies through the driver and cannot decode; fallbacks() says so. Errors: no driver, no such
/// GPU, or one that cannot use host addresses.
DeviceResult make_cuda_device(int ordinal, std::unique_ptr<EngineDevice>* out);

/// The fallbacks() that the GPU's attributes and this build cause. Needs no context.
std::vector<std::string> known_fallbacks(const CudaGpu& gpu);
/// Why no RDMA card can use the GPU's memory; empty if one may. Needs no context.
std::string why_no_gpu_direct(const CudaGpu& gpu);
}  // namespace terrace
