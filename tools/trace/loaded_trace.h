// A whole trace in memory, for the simulations and for a replay.
#pragma once
#include <cstdint>
#include <vector>

#include "base/status.h"
#include "tools/trace/trace_generator.h"
#include "tools/trace/trace_reader.h"

namespace terrace {

/// Block ids in all requests. The simulations number them with 32 bits.
inline constexpr uint64_t kLoadedBlocksMax = 1'000'000'000;

struct LoadedTrace {
  std::vector<TraceRequest> requests;  // in order of time
  uint32_t block_tokens = 0;
  unsigned simulations_max = 1;  // that the memory holds at the same time
};

/// Loads the first `requests_max` requests; 0: all. `memory_bytes`: for the trace and its
/// simulations. kResourceExhausted: the trace exceeds that or kLoadedBlocksMax. Other errors are
/// those of the reader.
StatusOr<LoadedTrace> load_trace(TraceReader reader, uint64_t requests_max, uint64_t memory_bytes);
/// The same for a generated trace.
StatusOr<LoadedTrace> load_generated_trace(const TraceShape& shape, uint64_t seed,
                                           uint64_t memory_bytes);
/// What the machine, the control groups and `ulimit -v` leave to this process.
uint64_t memory_for_traces();
}  // namespace terrace
