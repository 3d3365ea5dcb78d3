// EventReader of client/events.h.
#include <algorithm>

#include "client/endpoints.h"
#include "client/events.h"
#include "client/session/grpc_control.h"

namespace terrace {

StatusOr<std::unique_ptr<EventReader>> EventReader::open(const ClientConfig& config,
                                                         const std::string& endpoint) {
  TERRACE_RETURN_IF_ERROR(config.validate());
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           node_names_of({&endpoint, 1}, !config.tls_ca_file.empty()));
  if (names.size() != 1) {
    return error(StatusCode::kInvalidArgument,
                 "\"" + endpoint + "\" names several nodes: open a reader for each");
  }
  return std::unique_ptr<EventReader>(new EventReader(config, names[0]));
}

EventReader::EventReader(const ClientConfig& config, const std::string& endpoint)
    : tenant_(config.tenant),
      patience_(config.open_timeout),
      control_(grpc_control(endpoint, config)) {}

EventReader::~EventReader() = default;

StatusOr<EventBatch> EventReader::read(EventCursor from, std::chrono::milliseconds wait) {
  wait = std::clamp(wait, milliseconds(0), milliseconds(10'000));
  return control_->read_events(tenant_, from, wait, wait + patience_);
}

void EventReader::close() {
  control_->shut_down();
}
}  // namespace terrace
