#include "server/node/events/event_logs.h"

#include <algorithm>
#include <span>
#include <utility>

#include "base/system/prng.h"

namespace terrace {

EventLogs::EventLogs(TenantOf tenant_of, const Clock* clock)
    : tenant_of_(std::move(tenant_of)), clock_(clock) {}

EventLogs::Log* EventLogs::log_of(NamespaceId ns) {
  constexpr size_t kRememberedMax = 4096;  // most of them may have been dropped
  if (by_namespace_.size() > kRememberedMax) by_namespace_.clear();
  const auto [entry, is_new] = by_namespace_.try_emplace(static_cast<uint32_t>(ns), nullptr);
  if (is_new) {
    const auto log = logs_.find(tenant_of_(ns));
    if (log != logs_.end()) entry->second = &log->second;
  }
  return entry->second;
}

void EventLogs::add(const TierChange& change) {
  Log* const log = logs_.empty() ? nullptr : log_of(change.ns);
  if (log == nullptr) return;
  const size_t at = log->end.sequence++ % kEventsKept;
  if (at == log->ring.size()) {
    log->ring.push_back(change);
  } else {
    log->ring[at] = change;
  }
  if (at == kEventsKept - 1) drop_unread_logs();
}

void EventLogs::start_again() {
  logs_.clear();
  by_namespace_.clear();
}

void EventLogs::drop_unread_logs() {
  const Nanos oldest = clock_->now() - kKeptUnread;
  std::erase_if(logs_, [oldest](const auto& each) { return each.second.last_read < oldest; });
  by_namespace_.clear();
}

StatusOr<EventLogs::Part> EventLogs::read(const std::string& tenant, EventCursor from,
                                          size_t at_least, size_t at_most) {
  if (!logs_.contains(tenant)) {
    drop_unread_logs();
    if (logs_.size() == kLogsMax) {
      return error(StatusCode::kResourceExhausted,
                   std::to_string(kLogsMax) +
                       " tenants read the events of this node, the limit: stop the readers of one, "
                       "and wait 10 minutes");
    }
    Log& made = logs_[tenant];
    secure_random(std::as_writable_bytes(std::span(&made.end.log, 1)));
    made.end.log |= 1;               // never 0
    made.ring.reserve(kEventsKept);  // so that add() never copies it
  }
  Log& log = logs_[tenant];
  log.last_read = clock_->now();
  const uint64_t end = log.end.sequence;
  if (from.log != log.end.log || from.sequence > end || end - from.sequence > kEventsKept) {
    return Part{.gap = from.log != 0, .changes = {}, .next = log.end};
  }
  Part part{.gap = false, .changes = {}, .next = from};
  if (end - from.sequence < at_least) return part;
  const size_t count = std::min<uint64_t>(end - from.sequence, at_most);
  part.changes.reserve(count);
  while (part.changes.size() < count) {
    part.changes.push_back(log.ring[part.next.sequence++ % kEventsKept]);
  }
  return part;
}
}  // namespace terrace
