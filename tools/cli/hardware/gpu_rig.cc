#include "tools/cli/hardware/gpu_rig.h"

#include <algorithm>
#include <array>

#include "base/limits.h"
#include "client/terrace.h"
#include "tools/cli/output.h"

namespace terrace {

StatusOr<std::unique_ptr<GpuRig>> GpuRig::open(int ordinal, uint64_t bytes) {
  bytes = std::max(bytes, 32 * kMiB);  // for the checks of the kernels
  std::unique_ptr<GpuRig> rig(new GpuRig(ordinal));
  TERRACE_ASSIGN_OR_RETURN(rig->device_, open_device("cuda:" + std::to_string(ordinal)));
  TERRACE_RETURN_IF_ERROR(status_of(CudaGpu::open(ordinal, &rig->gpu_)));
  TERRACE_RETURN_IF_ERROR(status_of(rig->device_->make_stream(&rig->stream_)));
  TERRACE_ASSIGN_OR_RETURN(rig->host_, PinnedMemory::allocate(rig->device_.get(), bytes));
  const std::string what = "allocating " + human_bytes(bytes) + " of the GPU's memory";
  CudaAddress at = 0;
  TERRACE_RETURN_IF_ERROR(
      status_of(rig->gpu_->call(what.c_str(), rig->gpu_->driver().allocate, &at, bytes)));
  rig->memory_ = {pointer_of(at), bytes};
  return rig;
}

GpuRig::~GpuRig() {
  if (!memory_.empty())
    (void)gpu_->call("freeing device memory", gpu_->driver().free, cuda_address(memory_.data()));
  if (stream_ != nullptr) device_->destroy_stream(stream_);
}

Status GpuRig::finish(const DeviceResult& started) const {
  const DeviceResult waited = gpu_->call("waiting for the GPU", gpu_->driver().drain, stream_);
  return status_of(started.ok() ? waited : started);
}

Status GpuRig::copy(std::byte* to, const std::byte* from, uint64_t bytes) const {
  return finish(gpu_->call("copying", gpu_->driver().copy, cuda_address(to), cuda_address(from),
                           bytes, stream_));
}

StatusOr<double> median_seconds(const std::function<Status()>& work,
                                const std::function<Status()>& before) {
  const SystemClock clock;
  std::array<Nanos, 5> times{};
  for (Nanos& time : times) {
    if (before) TERRACE_RETURN_IF_ERROR(before());
    const Nanos began = clock.now();
    TERRACE_RETURN_IF_ERROR(work());
    time = clock.now() - began;
  }
  std::ranges::sort(times);
  return seconds_of(times[times.size() / 2]);
}
}  // namespace terrace
