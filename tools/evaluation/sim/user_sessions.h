// The conversations of a trace, for simulated users who wait for each answer. Pure functions.
#pragma once
#include <span>
#include <vector>

#include "tools/trace/trace.h"

namespace terrace {

struct UserTurn {
  const TraceRequest* request = nullptr;
  double pause_s = 0;  // between its answer and the user's next request
};
using UserSession = std::vector<UserTurn>;

/// `requests`: in order of time; they outlive the result. Those without blocks are left out.
/// Without the name of a session, the block behind a common first one stands for it. A pause lasts
/// until the session's next request, and at most ten minutes. After a session it has the median
/// length on average.
std::vector<UserSession> sessions_of(std::span<const TraceRequest> requests);
}  // namespace terrace
