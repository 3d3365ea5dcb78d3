// The functions of the NVIDIA driver that CudaDevice calls. They are loaded at run time, so the
// library builds without CUDA and starts without a GPU. Where CUDA's headers are installed,
// cuda_driver_test compares these types and numbers with them.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>

#include "kernels/device_memory.h"

// FUNCTION(member, symbol, parameter types...). Each returns a CUresult.
#define TERRACE_CUDA_FUNCTIONS(FUNCTION)                                                    \
  FUNCTION(init, cuInit, unsigned)                                                          \
  FUNCTION(error_name, cuGetErrorName, int, const char**)                                   \
  FUNCTION(device, cuDeviceGet, int*, int)                                                  \
  FUNCTION(device_name, cuDeviceGetName, char*, int, int)                                   \
  FUNCTION(attribute, cuDeviceGetAttribute, int*, int, int)                                 \
  FUNCTION(retain_context, cuDevicePrimaryCtxRetain, void**, int)                           \
  FUNCTION(release_context, cuDevicePrimaryCtxRelease_v2, int)                              \
  FUNCTION(push_context, cuCtxPushCurrent_v2, void*)                                        \
  FUNCTION(pop_context, cuCtxPopCurrent_v2, void**)                                         \
  FUNCTION(register_host, cuMemHostRegister_v2, void*, size_t, unsigned)                    \
  FUNCTION(unregister_host, cuMemHostUnregister, void*)                                     \
  FUNCTION(make_stream, cuStreamCreate, void**, unsigned)                                   \
  FUNCTION(destroy_stream, cuStreamDestroy_v2, void*)                                       \
  FUNCTION(wait, cuStreamWaitEvent, void*, void*, unsigned)                                 \
  FUNCTION(make_event, cuEventCreate, void**, unsigned)                                     \
  FUNCTION(record, cuEventRecord, void*, void*)                                             \
  FUNCTION(query, cuEventQuery, void*)                                                      \
  FUNCTION(synchronize, cuEventSynchronize, void*)                                          \
  FUNCTION(destroy_event, cuEventDestroy_v2, void*)                                         \
  FUNCTION(copy, cuMemcpyAsync, CudaAddress, CudaAddress, size_t, void*)                    \
  FUNCTION(copy_to_host, cuMemcpyDtoH_v2, void*, CudaAddress, size_t)                       \
  FUNCTION(load_module, cuModuleLoadData, void**, const void*)                              \
  FUNCTION(unload_module, cuModuleUnload, void*)                                            \
  FUNCTION(function, cuModuleGetFunction, void**, void*, const char*)                       \
  FUNCTION(launch, cuLaunchKernel, void*, unsigned, unsigned, unsigned, unsigned, unsigned, \
           unsigned, unsigned, void*, void**, void**)                                       \
  FUNCTION(open_handle, cuIpcOpenMemHandle_v2, CudaAddress*, CudaIpcHandle, unsigned)       \
  FUNCTION(close_handle, cuIpcCloseMemHandle, CudaAddress)

namespace terrace {

using CudaAddress = unsigned long long;
struct CudaIpcHandle {
  std::array<std::byte, 64> bytes;
};

struct CudaDriver {
  static constexpr int kProcessorCount = 16;
  static constexpr int kUsesHostPointers = 91;
  static constexpr int kRegistersReadOnly = 113;
  static constexpr unsigned kRegisterPortable = 1, kRegisterMapped = 2, kRegisterReadOnly = 8;
  static constexpr unsigned kStreamNonBlocking = 1;
  static constexpr unsigned kEventBlocking = 1, kEventWithoutTiming = 2;
  static constexpr unsigned kLazyPeerAccess = 1;

#define TERRACE_CUDA_MEMBER(member, symbol, ...) int (*member)(__VA_ARGS__) = nullptr;
  TERRACE_CUDA_FUNCTIONS(TERRACE_CUDA_MEMBER)
#undef TERRACE_CUDA_MEMBER

  /// Finds all functions in a library, which then stays loaded. The error names what is missing.
  static DeviceResult load(const char* library, CudaDriver* out);
  /// The result of a call that returned `code`. `what` names the call's purpose.
  DeviceResult result_of(int code, const char* what) const;
};
}  // namespace terrace
