// Follows what a node stores, moves and removes, for routers and engines.
//
//   auto reader = terrace::EventReader::open(config, "10.0.0.1:7410");
//   terrace::EventCursor cursor;  // from now on
//   auto batch = (*reader)->read(cursor, 500ms);
//   if (batch->gap) forget_what_was_known();
//   cursor = batch->next;
#pragma once
#include <chrono>
#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "base/events/event_cursor.h"
#include "base/events/tier_change.h"
#include "base/status.h"
#include "client/types.h"

namespace terrace {

class ControlChannel;  // client/session/control_channel.h

struct EventBatch {
  /// Events since the cursor are lost: the reader was too slow, the node has restarted, or a device
  /// has failed or returned. Then `events` is empty. Look up the keys that matter, and read on.
  bool gap = false;
  /// In the order in which they happened. The last one has the sequence number next.sequence - 1.
  std::vector<TierChange> events;
  std::map<NamespaceId, std::string> namespaces;  // the name of each TierChange::ns
  EventCursor next;
};

/// Reads the events of one tenant on one node. The node keeps no state of a reader, so any reader
/// can continue from a cursor. Thread-safe.
class EventReader {
 public:
  /// Uses the tenant, token and TLS files of `config`, but not its endpoints. Does not use the
  /// network. kInvalidArgument: the config, or `endpoint` is not one address.
  static StatusOr<std::unique_ptr<EventReader>> open(const ClientConfig& config,
                                                     const std::string& endpoint);
  ~EventReader();

  /// Returns the events from `from` on. Without any, it blocks for at most `wait` (up to 10 s) and
  /// returns none. An empty cursor returns the end of the log at once. kUnavailable, or
  /// kDeadlineExceeded after `wait` plus the config's open_timeout: the node does not answer, so
  /// try again with the same cursor. kUnauthenticated, kPermissionDenied. kUnimplemented: the node
  /// is of a release without events. kResourceExhausted: too many tenants have readers.
  StatusOr<EventBatch> read(EventCursor from, std::chrono::milliseconds wait);
  /// Makes present and later reads return soon with kCancelled.
  void close();

 private:
  EventReader(const ClientConfig& config, const std::string& endpoint);
  const std::string tenant_;
  const std::chrono::milliseconds patience_;
  const std::unique_ptr<ControlChannel> control_;
};
}  // namespace terrace
