// Connects the event logs to the node's store and namespaces. Loop thread only.
#pragma once
#include <cstdint>
#include <string>

#include "server/node/events/event_logs.h"
#include "server/node/requests/namespace_table.h"
#include "storage/chunk_store.h"

namespace terrace {

class NodeEvents {
 public:
  /// All pointers outlive this object.
  NodeEvents(ChunkStore* store, const NamespaceTable* namespaces, const Clock* clock);
  ~NodeEvents();
  NodeEvents(const NodeEvents&) = delete;
  NodeEvents& operator=(const NodeEvents&) = delete;

  /// As EventLogs::read(). A device that fails or returns is a gap, because all its objects become
  /// misses or hits at once.
  StatusOr<EventLogs::Part> read(const std::string& tenant, EventCursor from, size_t at_least,
                                 size_t at_most);

 private:
  ChunkStore* const store_;
  EventLogs logs_;
  uint32_t readable_devices_;
};
}  // namespace terrace
