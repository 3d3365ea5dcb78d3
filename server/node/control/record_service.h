// The call of `terrace trace record`. It runs on a gRPC thread and reads the node's request log.
#pragma once
#include <grpcpp/grpcpp.h>

#include "base/status.h"
#include "proto/control.pb.h"
#include "server/node/requests/session.h"

namespace terrace {

/// Sends what clients ask for until the caller cancels the call or the node shuts down.
/// kResourceExhausted: too many callers record.
Status record_requests(const NodeContext& context, const grpc::ServerContext& call,
                       const proto::RecordRequestsRequest& request,
                       grpc::ServerWriter<proto::RecordedRequests>* writer);
}  // namespace terrace
