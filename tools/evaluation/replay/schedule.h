// Computes when each request of a trace is due, before the first one is sent. So requests do not
// wait for earlier answers (an open loop). Pure functions.
#pragma once
#include <span>
#include <vector>

#include "base/clock.h"
#include "tools/trace/trace.h"

namespace terrace {

/// The due times, counted from the start of the run. The first request is due at 0, and the gaps
/// are those of the trace divided by `speed` (> 0; 2 is twice as fast). A request with an earlier
/// time than its predecessor is due at the same time as the predecessor.
std::vector<Nanos> arrivals_of(std::span<const TraceRequest> requests, double speed);
}  // namespace terrace
