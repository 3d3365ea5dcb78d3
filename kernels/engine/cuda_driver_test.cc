// Goal: the hand-written declarations of the driver are CUDA's own. Method: the compiler compares
// them with cuda.h, and the test finds every symbol in the toolkit's stub of the driver.
#include "kernels/engine/cuda_driver.h"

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
template <class... Parameters>
struct Plain<CUresult (*)(Parameters...)> {
  using Type = int (*)(typename Plain<Parameters>::Type...);
};

#define TERRACE_SAME_TYPE(member, symbol, ...) \
  static_assert(std::is_same_v<Plain<decltype(&symbol)>::Type, decltype(CudaDriver::member)>);
TERRACE_CUDA_FUNCTIONS(TERRACE_SAME_TYPE)
#undef TERRACE_SAME_TYPE

static_assert(sizeof(CudaIpcHandle) == sizeof(CUipcMemHandle));
static_assert(CudaDriver::kProcessorCount == CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT);
static_assert(CudaDriver::kUsesHostPointers ==
              CU_DEVICE_ATTRIBUTE_CAN_USE_HOST_POINTER_FOR_REGISTERED_MEM);
static_assert(CudaDriver::kRegistersReadOnly ==
              CU_DEVICE_ATTRIBUTE_READ_ONLY_HOST_REGISTER_SUPPORTED);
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
}

TEST(CudaDriverTest, names_the_library_or_function_that_is_missing) {
  CudaDriver driver;
  EXPECT_NE(CudaDriver::load("libnone.so", &driver).message.find("libnone.so"), std::string::npos);
  EXPECT_NE(CudaDriver::load("libc.so.6", &driver).message.find("has no cu"), std::string::npos);
}
}  // namespace
}  // namespace terrace
