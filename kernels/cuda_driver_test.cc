// Goal: the hand-written declarations of the driver are CUDA's own. Method: the compiler compares
// them with cuda.h, and the test finds every symbol in the toolkit's stub of the driver.
#include "kernels/cuda_driver.h"

#include <cuda.h>
#include <gtest/gtest.h>

#include <type_traits>

namespace terrace {
namespace {

/// Handles are pointers to opaque structures in cuda.h, and enumerations are passed as int.
template <class T>
struct Plain {
  using Type = std::conditional_t<std::is_enum_v<T>, int, T>;
};
template <class T>
struct Plain<T*> {
  using Type = std::conditional_t<std::is_class_v<T>, void, typename Plain<T>::Type>*;
};
template <>
struct Plain<CUipcMemHandle> {
  using Type = CudaIpcHandle;
};
template <>
struct Plain<CUipcMemHandle*> {
  using Type = CudaIpcHandle*;
};
template <>
struct Plain<CUmemcpyAttributes*> {
  using Type = CudaCopyAttributes*;
};
template <class... Parameters>
struct Plain<CUresult (*)(Parameters...)> {
  using Type = int (*)(typename Plain<Parameters>::Type...);
};

#define TERRACE_SAME_TYPE(member, symbol, ...) \
  static_assert(std::is_same_v<Plain<decltype(&symbol)>::Type, decltype(CudaDriver::member)>);
TERRACE_CUDA_FUNCTIONS(TERRACE_SAME_TYPE)
TERRACE_CUDA_LATER_FUNCTIONS(TERRACE_SAME_TYPE)
#undef TERRACE_SAME_TYPE

static_assert(sizeof(CudaIpcHandle) == sizeof(CUipcMemHandle));
static_assert(CudaDriver::kProcessorCount == CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT);
static_assert(CudaDriver::kUsesHostPointers ==
              CU_DEVICE_ATTRIBUTE_CAN_USE_HOST_POINTER_FOR_REGISTERED_MEM);
static_assert(CudaDriver::kRegistersReadOnly ==
              CU_DEVICE_ATTRIBUTE_READ_ONLY_HOST_REGISTER_SUPPORTED);
static_assert(CudaDriver::kUsesHostPageTables ==
              CU_DEVICE_ATTRIBUTE_PAGEABLE_MEMORY_ACCESS_USES_HOST_PAGE_TABLES);
static_assert(CudaDriver::kHasGpuDirect == CU_DEVICE_ATTRIBUTE_GPU_DIRECT_RDMA_SUPPORTED);
static_assert(CudaDriver::kRdmaFlushOptions ==
              CU_DEVICE_ATTRIBUTE_GPU_DIRECT_RDMA_FLUSH_WRITES_OPTIONS);
static_assert(CudaDriver::kRdmaWriteOrder == CU_DEVICE_ATTRIBUTE_GPU_DIRECT_RDMA_WRITES_ORDERING);
static_assert(CudaDriver::kExportsDmabufs == CU_DEVICE_ATTRIBUTE_DMA_BUF_SUPPORTED);
static_assert(CudaDriver::kFlushByHost == CU_FLUSH_GPU_DIRECT_RDMA_WRITES_OPTION_HOST);
static_assert(CudaDriver::kOrderedForOwner == CU_GPU_DIRECT_RDMA_WRITES_ORDERING_OWNER);
static_assert(CudaDriver::kOrderedForOwner == CU_FLUSH_GPU_DIRECT_RDMA_WRITES_TO_OWNER);
static_assert(CudaDriver::kThisContext == CU_FLUSH_GPU_DIRECT_RDMA_WRITES_TARGET_CURRENT_CTX);
static_assert(CudaDriver::kSynchronousOperations == CU_POINTER_ATTRIBUTE_SYNC_MEMOPS);
static_assert(CudaDriver::kDmabufHandle == CU_MEM_RANGE_HANDLE_TYPE_DMA_BUF_FD);
static_assert(CudaDriver::kInvalidValue == CUDA_ERROR_INVALID_VALUE);
static_assert(CudaDriver::kNotSupported == CUDA_ERROR_NOT_SUPPORTED);
static_assert(CudaDriver::kUnknown == CUDA_ERROR_UNKNOWN);
static_assert(CudaDriver::kRelaxedCapture == CU_STREAM_CAPTURE_MODE_RELAXED);
static_assert(CudaDriver::kFatalErrors ==
              std::to_array<int>({CUDA_ERROR_DEINITIALIZED, CUDA_ERROR_CONTAINED,
                                  CUDA_ERROR_ILLEGAL_ADDRESS, CUDA_ERROR_LAUNCH_TIMEOUT,
                                  CUDA_ERROR_CONTEXT_IS_DESTROYED, CUDA_ERROR_ASSERT,
                                  CUDA_ERROR_HARDWARE_STACK_ERROR, CUDA_ERROR_ILLEGAL_INSTRUCTION,
                                  CUDA_ERROR_MISALIGNED_ADDRESS, CUDA_ERROR_INVALID_ADDRESS_SPACE,
                                  CUDA_ERROR_INVALID_PC, CUDA_ERROR_LAUNCH_FAILED,
                                  CUDA_ERROR_TENSOR_MEMORY_LEAK, CUDA_ERROR_MPS_CLIENT_TERMINATED,
                                  CUDA_ERROR_EXTERNAL_DEVICE}));
static_assert(sizeof(CudaCopyAttributes) == sizeof(CUmemcpyAttributes));
static_assert(offsetof(CudaCopyAttributes, flags) == offsetof(CUmemcpyAttributes, flags));
static_assert(CudaCopyAttributes().source_order == CU_MEMCPY_SRC_ACCESS_ORDER_STREAM);
static_assert(CudaCopyAttributes().flags == CU_MEMCPY_FLAG_PREFER_OVERLAP_WITH_COMPUTE);
static_assert(CudaDriver::kRegisterPortable == CU_MEMHOSTREGISTER_PORTABLE);
static_assert(CudaDriver::kRegisterMapped == CU_MEMHOSTREGISTER_DEVICEMAP);
static_assert(CudaDriver::kRegisterReadOnly == CU_MEMHOSTREGISTER_READ_ONLY);
static_assert(CudaDriver::kStreamNonBlocking == CU_STREAM_NON_BLOCKING);
static_assert(CudaDriver::kEventBlocking == CU_EVENT_BLOCKING_SYNC);
static_assert(CudaDriver::kEventWithoutTiming == CU_EVENT_DISABLE_TIMING);
static_assert(CudaDriver::kLazyPeerAccess == CU_IPC_MEM_LAZY_ENABLE_PEER_ACCESS);

TEST(CudaDriverTest, finds_every_function_in_the_library_of_the_toolkit) {
  CudaDriver driver;
  const DeviceResult loaded = CudaDriver::load(TERRACE_CUDA_DRIVER_LIBRARY, &driver);
  EXPECT_TRUE(loaded.ok()) << loaded.message;
#define TERRACE_FOUND(member, symbol, ...) EXPECT_NE(driver.member, nullptr) << #symbol;
  TERRACE_CUDA_LATER_FUNCTIONS(TERRACE_FOUND)
#undef TERRACE_FOUND
}

TEST(CudaDriverTest, names_the_library_or_function_that_is_missing) {
  CudaDriver driver;
  EXPECT_NE(CudaDriver::load("libnone.so", &driver).message.find("libnone.so"), std::string::npos);
  EXPECT_NE(CudaDriver::load("libc.so.6", &driver).message.find("has no cu"), std::string::npos);
}
}  // namespace
}  // namespace terrace
