// The call that reads a tenant's events. It runs on a gRPC thread.
#pragma once
#include <grpcpp/grpcpp.h>

#include "base/status.h"
#include "proto/control.pb.h"
#include "server/node/requests/session.h"

namespace terrace {

/// Waits for events, at most as long as the request says. Errors of authenticate() and
/// EventLogs::read(). kUnavailable: the node shuts down.
Status read_events(const NodeContext& context, const grpc::ServerContext& call,
                   const proto::ReadEventsRequest& request, proto::ReadEventsReply* reply);
}  // namespace terrace
