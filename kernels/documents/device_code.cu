// The kernels for a GPU. on_gpu.cc loads them by their names. They use only barriers and shared
// memory, so that the stand-in driver (tests/cuda/) can run them.
#include "kernels/documents/arithmetic.h"
#include "kernels/documents/launch.h"

namespace terrace::kernels::device {

template <class Element>
struct ScatterTokens {
  using Stored = typename Element::Stored;

  static __device__ void run(const RopeScatter& job) {
    for (uint64_t token = blockIdx.x; token < job.tokens; token += gridDim.x) {
      const int64_t position = job.positions[token], slot = job.slots[token];
      if (!in_range(job, position, slot)) continue;
      const uint64_t first = token * job.heads * job.head_size;
      const Stored* const k = elements<Element>(job.k, first);
      Stored* const k_slot = slot_in<Element>(job.k_cache, job.block_tokens, slot);
      rotate(job, position, k, k_slot);
      copy(job, job.rotary_dim, k, job.k_cache, k_slot);
      copy(job, 0, elements<Element>(job.v, first), job.v_cache,
           slot_in<Element>(job.v_cache, job.block_tokens, slot));
    }
  }

  static __device__ void rotate(const RopeScatter& job, int64_t position, const Stored* k,
                                Stored* slot) {
    const uint32_t pairs = job.rotary_dim / 2;
    for (uint32_t i = threadIdx.x; i < job.heads * pairs; i += blockDim.x) {
      const uint64_t head = i / pairs, pair = i % pairs, stride = job.k_cache.dim_stride;
      const float cos = table_entry<Element>(job, position, pair);
      const float sin = table_entry<Element>(job, position, pairs + pair);
      const Stored* const from = k + head * job.head_size;
      Stored* const to = slot + head * job.k_cache.head_stride;
      if (job.pairs == RotaryPairs::halves) {
        Rotation<Element, RotaryPairs::halves>::apply(from, to, stride, pair, pairs, cos, sin);
      } else {
        Rotation<Element, RotaryPairs::interleaved>::apply(from, to, stride, pair, pairs, cos, sin);
      }
    }
  }

  /// Copies each head's dimensions from `first` on.
  static __device__ void copy(const RopeScatter& job, uint32_t first, const Stored* from,
                              const StridedPlane& plane, Stored* slot) {
    const uint32_t dims = job.head_size - first;
    for (uint32_t i = threadIdx.x; i < job.heads * dims; i += blockDim.x) {
      const uint64_t head = i / dims, dim = first + i % dims;
      slot[head * plane.head_stride + dim * plane.dim_stride] = from[head * job.head_size + dim];
    }
  }
};

/// Returns the sum of `value` over the threads before `thread`. All threads of the block call it.
inline __device__ uint32_t sum_before(uint32_t thread, uint32_t value) {
  __shared__ uint32_t values[kSelectionThreads];
  values[threadIdx.x] = value;
  __syncthreads();
  uint32_t sum = 0;
  for (uint32_t i = 0; i < thread; ++i) sum += values[i];
  __syncthreads();
  return sum;
}

struct BlockCounter {
  const Selection& job;
  TERRACE_KERNEL_INLINE uint32_t above(uint32_t rank) const {
    return sum_before(blockDim.x,
                      count_above(job.scores, threadIdx.x, job.candidates, blockDim.x, rank));
  }
};

/// One thread block. Each thread writes the indexes of one range of the scores.
inline __device__ void select(const Selection& job) {
  const Cutoff cutoff = find_cutoff(job.count, BlockCounter{job});
  const uint64_t begin = uint64_t{job.candidates} * threadIdx.x / blockDim.x;
  const uint64_t end = uint64_t{job.candidates} * (threadIdx.x + 1) / blockDim.x;
  uint32_t ties = 0;
  for (uint64_t i = begin; i < end; ++i) ties += rank_of(job.scores[i]) == cutoff.rank ? 1u : 0u;
  const uint32_t above_before =
      sum_before(threadIdx.x, count_above(job.scores, begin, end, 1, cutoff.rank));
  const uint32_t ties_before = sum_before(threadIdx.x, ties);
  write_selected(job, cutoff, begin, end, above_before, ties_before);
}

/// A thread block has kLanes threads.
template <class Element>
struct ScoreTokens {
  static __device__ void run(const Deviation& job) {
    __shared__ float sums[kLanes];
    for (uint64_t token = blockIdx.x; token < job.tokens; token += gridDim.x) {
      const auto* const a = elements<Element>(job.a, token * job.width);
      const auto* const b = elements<Element>(job.b, token * job.width);
      float sum = 0;
      for (uint64_t i = threadIdx.x; i < job.width; i += kLanes) {
        sum = add_squared_difference<Element>(sum, a[i], b[i]);
      }
      sums[threadIdx.x] = sum;
      __syncthreads();
      if (threadIdx.x == 0) job.scores[token] = sum_of_lanes(sums);
      __syncthreads();
    }
  }
};

template <class Element>
struct MergeRows {
  static __device__ void run(const AttentionMerge& job) {
    for (uint64_t row = blockIdx.x; row < job.rows; row += gridDim.x) {
      const MergeWeights weights = merge_weights(job.lse_a[row], job.lse_b[row]);
      if (threadIdx.x == 0) job.lse[row] = weights.lse;
      const uint64_t first = row * job.head_size;
      for (uint64_t i = first + threadIdx.x; i < first + job.head_size; i += blockDim.x) {
        static_cast<typename Element::Stored*>(job.out)[i] = merged<Element>(
            weights, *elements<Element>(job.out_a, i), *elements<Element>(job.out_b, i));
      }
    }
  }
};

extern "C" __global__ void terrace_rope_scatter_kernel(RopeScatter job) {
  run_with_type<ScatterTokens>(job);
}
extern "C" __global__ void __launch_bounds__(kSelectionThreads)
    terrace_selection_kernel(Selection job) {
  select(job);
}
extern "C" __global__ void terrace_deviation_kernel(Deviation job) {
  run_with_type<ScoreTokens>(job);
}
extern "C" __global__ void terrace_merge_kernel(AttentionMerge job) {
  run_with_type<MergeRows>(job);
}
}  // namespace terrace::kernels::device
