#include "server/node/events/node_events.h"

#include <utility>

namespace terrace {

NodeEvents::NodeEvents(ChunkStore* store, const NamespaceTable* namespaces, const Clock* clock)
    : store_(store),
      logs_(
          [namespaces](NamespaceId id) {
            const std::shared_ptr<const Namespace> ns = namespaces->find(id);
            return ns == nullptr ? std::string() : ns->tenant;
          },
          clock),
      readable_devices_(store->readable_devices()) {
  store_->on_tier_change([this](const TierChange& change) { logs_.add(change); });
}

NodeEvents::~NodeEvents() {
  store_->on_tier_change(nullptr);
}

StatusOr<EventLogs::Part> NodeEvents::read(const std::string& tenant, EventCursor from,
                                           size_t at_least, size_t at_most) {
  const uint32_t readable = store_->readable_devices();
  if (std::exchange(readable_devices_, readable) != readable) logs_.start_again();
  return logs_.read(tenant, from, at_least, at_most);
}
}  // namespace terrace
