#include "tools/evaluation/sim/user_sessions.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <utility>

#include "base/system/prng.h"

namespace terrace {
namespace {
constexpr double kPauseSecondsMax = 600;

std::pair<int64_t, uint64_t> session_name_of(const TraceRequest& request) {
  if (request.session >= 0) return {request.session, 0};
  return {-1, request.block_ids[std::min<size_t>(1, request.block_ids.size() - 1)]};
}
}  // namespace

std::vector<UserSession> sessions_of(std::span<const TraceRequest> requests) {
  std::vector<UserSession> sessions;
  std::map<std::pair<int64_t, uint64_t>, size_t> numbers;
  std::vector<double> pauses;
  for (const TraceRequest& request : requests) {
    if (request.block_ids.empty()) continue;
    const auto [named, is_new] = numbers.try_emplace(session_name_of(request), sessions.size());
    UserSession& session = is_new ? sessions.emplace_back() : sessions[named->second];
    if (!is_new) {
      const Nanos gap = request.time - session.back().request->time;
      pauses.push_back(std::min(std::chrono::duration<double>(gap).count(), kPauseSecondsMax));
      session.back().pause_s = pauses.back();
    }
    session.push_back({&request});
  }
  if (pauses.empty()) return sessions;
  const auto median = pauses.begin() + std::ssize(pauses) / 2;
  std::ranges::nth_element(pauses, median);
  Prng prng(0);  // with equal pauses, the users would return in waves
  for (UserSession& session : sessions) {
    session.back().pause_s = -*median * std::log(1 - prng.unit());
  }
  return sessions;
}
}  // namespace terrace
