// Starts the kernels through the NVIDIA driver, so that nothing links CUDA.
#include <array>
#include <iterator>
#include <map>
#include <mutex>
#include <string>

#include "kernels/cuda_gpu.h"
#include "kernels/documents/kernels.h"
#include "kernels/documents/launch.h"

#ifdef TERRACE_HAS_DOCUMENT_KERNELS
#include <device_code_image.h>
#endif

namespace terrace::kernels {
namespace {

const char* device_code() {
#ifdef TERRACE_HAS_DOCUMENT_KERNELS
  return terrace_device_code_image;
#else
  return nullptr;
#endif
}

struct LoadedKernels {
  std::shared_ptr<CudaGpu> gpu;
  std::array<void*, std::size(kKernelNames)> functions{};
};

/// Does not remember a failure, because a lack of memory may pass.
DeviceResult kernels_of(int ordinal, LoadedKernels* out) {
  static std::mutex mutex;
  // Guarded by mutex. Never destroyed, because the driver may have ended before.
  static auto* const by_ordinal = new std::map<int, LoadedKernels>;
  const std::lock_guard lock(mutex);
  if (const auto found = by_ordinal->find(ordinal); found != by_ordinal->end()) {
    *out = found->second;
    return {};
  }
  DeviceResult loaded =
      device_code() != nullptr
          ? CudaGpu::open(ordinal, &out->gpu)
          : DeviceResult{1, "this library was built without nvcc, so it has no kernels for a GPU"};
  if (loaded.ok()) loaded = out->gpu->load(device_code(), kKernelNames, out->functions.data());
  if (!loaded.ok()) return {loaded.code, "cuda:" + std::to_string(ordinal) + ": " + loaded.message};
  (*by_ordinal)[ordinal] = *out;
  return loaded;
}

DeviceResult start(Launch launch, void* job, int ordinal, DeviceStream stream) {
  LoadedKernels kernels;
  DeviceResult loaded = kernels_of(ordinal, &kernels);
  if (!loaded.ok() || launch.groups == 0) return loaded;
  return kernels.gpu->launch(kKernelNames[launch.kernel], kernels.functions[launch.kernel],
                             launch.groups, launch.threads, stream, &job);
}
}  // namespace

DeviceResult load_on_gpu(int ordinal) {
  LoadedKernels gpu;
  return kernels_of(ordinal, &gpu);
}

template <class Job>
DeviceResult start_on_gpu(const Job& job, int ordinal, DeviceStream stream) {
  Job argument = job;
  return start(launch_of(job), &argument, ordinal, stream);
}
template DeviceResult start_on_gpu(const RopeScatter&, int, DeviceStream);
template DeviceResult start_on_gpu(const Selection&, int, DeviceStream);
template DeviceResult start_on_gpu(const Deviation&, int, DeviceStream);
template DeviceResult start_on_gpu(const AttentionMerge&, int, DeviceStream);
}  // namespace terrace::kernels
