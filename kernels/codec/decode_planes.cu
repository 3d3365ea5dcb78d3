// The split codec's decoder for a GPU. A team is one warp, and decodes one plane at a time. A
// thread block has several teams, so that a launch needs few processors. CudaDevice loads this
// kernel by its name.
#include <cstring>

#include "kernels/codec/block_decoder.h"

namespace terrace::decode_kernel {
constexpr uint32_t kJobWords = sizeof(DecodeJob) / sizeof(uint64_t);

struct TeamThreads {
  template <class T>
  struct Own {
    T value;
    __device__ T& operator[](uint32_t /*thread*/) { return value; }
  };
  template <class Phase>
  __device__ void each(const Phase& phase) const {
    phase(threadIdx.x % kSplitThreads);
    __syncwarp();
  }
};

struct BlockMemory {
  split::TeamMemory teams[kSplitTeams];
  uint64_t jobs[kSplitTeams][kJobWords];
  split::CodeTables tables;
};

extern "C" __global__ void __launch_bounds__(kSplitTeams* kSplitThreads)
    terrace_decode_planes(DecodeJob* jobs, uint64_t count) {
  __shared__ BlockMemory memory;
  const uint32_t team = threadIdx.x / kSplitThreads, thread = threadIdx.x % kSplitThreads;
  const uint32_t first = blockIdx.x + team * gridDim.x, step = kSplitTeams * gridDim.x;
  const auto word_of_job = [&](uint64_t j) -> uint64_t {
    if (j >= count || thread >= kJobWords) return 0;
    return __ldcv(reinterpret_cast<const uint64_t*>(jobs + j) + thread);
  };
  uint64_t word = word_of_job(first);
  if (team == 0) memory.tables.fill(thread);
  if (thread < kJobWords) memory.jobs[team][thread] = word;
  __syncthreads();
  for (uint64_t j = first; j < count; j += step) {
    DecodeJob job;
    memcpy(static_cast<void*>(&job), memory.jobs[team], sizeof job);
    word = word_of_job(j + step);  // crosses the bus together with this job's parts
    const bool whole =
        split::decode_in_team(TeamThreads(), memory.tables, &memory.teams[team], job);
    if (thread == 0) jobs[j].damaged = whole ? 0 : 1;
    __syncwarp();  // a damaged job may end without a phase
    if (thread < kJobWords) memory.jobs[team][thread] = word;
    __syncwarp();
  }
}
}  // namespace terrace::decode_kernel
