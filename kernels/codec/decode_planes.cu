// The split codec's decoder for a GPU. A team of threads decodes one plane at a time. A thread
// block has several teams, so that a launch needs few processors. CudaDevice loads this kernel by
// its name.
#include "kernels/codec/block_decoder.h"

namespace terrace::decode_kernel {
struct TeamThreads {
  template <class Phase>
  __device__ void each(const Phase& phase) const {
    phase(threadIdx.x % kSplitThreads);
    __barrier_sync_count(1 + threadIdx.x / kSplitThreads, kSplitThreads);  // 0 is the whole block's
  }
};

extern "C" __global__ void __launch_bounds__(kSplitTeams* kSplitThreads)
    terrace_decode_planes(DecodeJob* jobs, uint64_t count) {
  __shared__ split::BlockMemory memory[kSplitTeams];
  const uint32_t team = threadIdx.x / kSplitThreads;
  for (uint64_t j = blockIdx.x + team * gridDim.x; j < count; j += kSplitTeams * gridDim.x) {
    split::BlockDecoder<TeamThreads>::decode({}, &memory[team], jobs + j);
  }
}
}  // namespace terrace::decode_kernel
