// A position in the event log that a node keeps for a tenant. A value.
#pragma once
#include <cstdint>

namespace terrace {

struct EventCursor {
  /// Names the log. It changes when the node restarts. 0: the end of the current log.
  uint64_t log = 0;
  uint64_t sequence = 0;  // of the next event
  bool operator==(const EventCursor&) const = default;
};
}  // namespace terrace
