#include "kernels/cuda_driver.h"

#include <dlfcn.h>

#include <string>

namespace terrace {

DeviceResult CudaDriver::load(const char* library, CudaDriver* out) {
  constexpr int kInsufficientDriver = 35;
  void* const loaded = ::dlopen(library, RTLD_NOW | RTLD_LOCAL);
  if (loaded == nullptr) {
    return {kInsufficientDriver, std::string("no NVIDIA driver: ") + ::dlerror()};
  }
  const char* missing = nullptr;
  const auto find = [&]<class Function>(Function* member, const char* symbol) {
    *member = reinterpret_cast<Function>(::dlsym(loaded, symbol));
    if (*member == nullptr) missing = symbol;
  };
#define TERRACE_CUDA_FIND(member, symbol, ...) find(&out->member, #symbol);
  TERRACE_CUDA_LATER_FUNCTIONS(TERRACE_CUDA_FIND)
  missing = nullptr;
  TERRACE_CUDA_FUNCTIONS(TERRACE_CUDA_FIND)
#undef TERRACE_CUDA_FIND
  if (missing == nullptr) return {};
  return {kInsufficientDriver, std::string(library) + " has no " + missing +
                                   ": install a driver for CUDA 11.1 or later"};
}

DeviceResult CudaDriver::result_of(int code, const char* what) const {
  if (code == 0) return {};
  const char* name = nullptr;
  if (error_name(code, &name) != 0) name = nullptr;
  return {code, std::string(what) + ": " +
                    (name != nullptr ? name : "CUDA error " + std::to_string(code))};
}
}  // namespace terrace
