// The newest events of each tenant that has a reader. New events overwrite the oldest, so a reader
// that stops costs neither memory nor time. Tenants share no log: one cannot infer the activity of
// another from sequence numbers, or cause its gaps. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/clock.h"
#include "base/events/event_cursor.h"
#include "base/events/tier_change.h"
#include "base/status.h"

namespace terrace {

class EventLogs {
 public:
  static constexpr size_t kEventsKept = 1 << 16;  // of each tenant
  static constexpr size_t kLogsMax = 256;
  /// A log without a reader is dropped after this time, and a later reader gets a gap.
  static constexpr Nanos kKeptUnread = seconds(600);

  /// Returns the tenant of a namespace; empty if it is unknown.
  using TenantOf = std::function<std::string(NamespaceId)>;
  /// `clock` outlives this object.
  EventLogs(TenantOf tenant_of, const Clock* clock);

  void add(const TierChange& change);
  /// Gives every reader a gap. For objects that appear or vanish without events.
  void start_again();

  struct Part {
    bool gap = false;  // events since the cursor are lost, and `changes` is empty
    std::vector<TierChange> changes;
    EventCursor next;
  };
  /// The events from `from` on: none if there are fewer than `at_least`, else up to `at_most`. The
  /// first read starts the tenant's log. kResourceExhausted: kLogsMax tenants have readers.
  StatusOr<Part> read(const std::string& tenant, EventCursor from, size_t at_least, size_t at_most);

 private:
  struct Log {
    EventCursor end;
    std::vector<TierChange> ring;  // event n is at n % kEventsKept
    Nanos last_read{0};
  };
  /// Null: the namespace's tenant has no log.
  Log* log_of(NamespaceId ns);
  void drop_unread_logs();

  const TenantOf tenant_of_;
  const Clock* const clock_;
  std::map<std::string, Log> logs_;                  // by tenant
  std::unordered_map<uint32_t, Log*> by_namespace_;  // emptied whenever logs_ changes
};
}  // namespace terrace
