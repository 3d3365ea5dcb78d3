// The calls of terrace_events.h.
#include "client/events.h"

#include <map>
#include <utility>
#include <vector>

#include "client/capi/handle.h"
#include "client/capi/terrace_events.h"

struct terrace_event_reader {
  std::unique_ptr<terrace::EventReader> reader;
};

namespace terrace::capi {
namespace {
static_assert(sizeof(terrace_event) == sizeof(TierChange));

/// Owns what the pointers of its base refer to.
class OwnedEventBatch : public terrace_event_batch {
 public:
  explicit OwnedEventBatch(EventBatch from) : terrace_event_batch{}, batch_(std::move(from)) {
    std::map<NamespaceId, NamespaceId> index_of;
    for (const auto& [id, name] : batch_.namespaces) {
      index_of[id] = NamespaceId{static_cast<uint32_t>(names_.size())};
      names_.push_back(name.c_str());
    }
    for (TierChange& event : batch_.events) event.ns = index_of[event.ns];
    gap = batch_.gap ? 1 : 0;
    next = {batch_.next.log, batch_.next.sequence};
    events = reinterpret_cast<const terrace_event*>(batch_.events.data());
    count = batch_.events.size();
    namespaces = names_.data();
    namespace_count = names_.size();
  }

 private:
  EventBatch batch_;
  std::vector<const char*> names_;
};
}  // namespace
}  // namespace terrace::capi

namespace capi = terrace::capi;

int32_t terrace_events_open(terrace_client* client, const char* endpoint,
                            terrace_event_reader** reader) {
  auto opened = terrace::EventReader::open(client->config, capi::text(endpoint));
  *reader = opened.ok() ? new terrace_event_reader{std::move(*opened)} : nullptr;
  return capi::report(opened.status());
}

int32_t terrace_events_read(terrace_event_reader* reader, terrace_cursor from, uint32_t wait_ms,
                            terrace_event_batch** batch) {
  auto read = reader->reader->read({from.log, from.sequence}, std::chrono::milliseconds(wait_ms));
  *batch = read.ok() ? new capi::OwnedEventBatch(std::move(*read)) : nullptr;
  return capi::report(read.status());
}

void terrace_event_batch_free(terrace_event_batch* batch) {
  delete static_cast<capi::OwnedEventBatch*>(batch);
}
void terrace_events_close(terrace_event_reader* reader) {
  reader->reader->close();
}
void terrace_events_free(terrace_event_reader* reader) {
  delete reader;
}
