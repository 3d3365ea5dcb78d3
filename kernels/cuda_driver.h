// The functions of the NVIDIA driver that Terrace calls. They are loaded at run time, so the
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
  FUNCTION(exchange_capture_mode, cuThreadExchangeStreamCaptureMode, int*)                  \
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
  FUNCTION(close_handle, cuIpcCloseMemHandle, CudaAddress)                                  \
  FUNCTION(make_handle, cuIpcGetMemHandle, CudaIpcHandle*, CudaAddress)                     \
  FUNCTION(select_context, cuCtxSetCurrent, void*)                                          \
  FUNCTION(version, cuDriverGetVersion, int*)                                               \
  FUNCTION(pci_address, cuDeviceGetPCIBusId, char*, int, int)                               \
  FUNCTION(memory_info, cuMemGetInfo_v2, size_t*, size_t*)                                  \
  FUNCTION(allocate, cuMemAlloc_v2, CudaAddress*, size_t)                                   \
  FUNCTION(free, cuMemFree_v2, CudaAddress)                                                 \
  FUNCTION(fill, cuMemsetD8Async, CudaAddress, unsigned char, size_t, void*)                \
  FUNCTION(set_pointer_attribute, cuPointerSetAttribute, const void*, int, CudaAddress)     \
  FUNCTION(drain, cuStreamSynchronize, void*)

// Those that came after CUDA 11.1. They are null in a driver that lacks them.
#define TERRACE_CUDA_LATER_FUNCTIONS(FUNCTION)                                             \
  FUNCTION(flush_rdma_writes, cuFlushGPUDirectRDMAWrites, int, int)                        \
  FUNCTION(export_range, cuMemGetHandleForAddressRange, void*, CudaAddress, size_t, int,   \
           unsigned long long)                                                             \
  FUNCTION(copy_batch, cuMemcpyBatchAsync_v2, CudaAddress*, CudaAddress*, size_t*, size_t, \
           CudaCopyAttributes*, size_t*, size_t, void*)

namespace terrace {

using CudaAddress = unsigned long long;
struct CudaIpcHandle {
  std::array<std::byte, 64> bytes;
};

struct CudaCopyAttributes {
  int source_order = 1;  // the order of the stream
  std::array<int, 4> location_hints{};
  unsigned flags = 1;  // prefer a copy engine to the processors
};
inline CudaAddress cuda_address(const void* address) {
  return reinterpret_cast<uintptr_t>(address);
}
inline std::byte* pointer_of(CudaAddress address) {
  return reinterpret_cast<std::byte*>(address);  // NOLINT(performance-no-int-to-ptr): the driver's
}

struct CudaDriver {
  // Attributes of a GPU.
  static constexpr int kProcessorCount = 16;
  static constexpr int kUsesHostPointers = 91;
  static constexpr int kUsesHostPageTables = 100;
  static constexpr int kRegistersReadOnly = 113;
  static constexpr int kHasGpuDirect = 116;
  static constexpr int kRdmaFlushOptions = 117;
  static constexpr int kRdmaWriteOrder = 118;
  static constexpr int kExportsDmabufs = 124;
  // Values and flags.
  static constexpr int kFlushByHost = 1, kOrderedForOwner = 100, kThisContext = 0;
  static constexpr int kSynchronousOperations = 6, kDmabufHandle = 1;
  static constexpr int kInvalidValue = 1, kNotSupported = 801, kUnknown = 999;
  static constexpr int kRelaxedCapture = 2;
  static constexpr unsigned kRegisterPortable = 1, kRegisterMapped = 2, kRegisterReadOnly = 8;
  static constexpr unsigned kStreamNonBlocking = 1;
  static constexpr unsigned kEventBlocking = 1, kEventWithoutTiming = 2;
  static constexpr unsigned kLazyPeerAccess = 1;
  /// By cuda.h, a context runs nothing after one of these errors. Any other may leave work running.
  static constexpr std::array kFatalErrors = {4,   226, 700, 702, 709, 710, 714, 715,
                                              716, 717, 718, 719, 721, 810, 911};

#define TERRACE_CUDA_MEMBER(member, symbol, ...) int (*member)(__VA_ARGS__) = nullptr;
  TERRACE_CUDA_FUNCTIONS(TERRACE_CUDA_MEMBER)
  TERRACE_CUDA_LATER_FUNCTIONS(TERRACE_CUDA_MEMBER)
#undef TERRACE_CUDA_MEMBER

  /// Finds all functions in a library, which then stays loaded. The error names what is missing.
  static DeviceResult load(const char* library, CudaDriver* out);
  /// The result of a call that returned `code`. `what` names the call's purpose.
  DeviceResult result_of(int code, const char* what) const;
};
}  // namespace terrace
