// The call Purge of proto/tiers.proto. Runs on a gRPC thread.
#pragma once
#include "proto/tiers.pb.h"
#include "server/node/requests/session.h"

namespace grpc {
class ServerContext;
}

namespace terrace {

/// Errors as authenticate(). kInvalidArgument: the purges are malformed. kPermissionDenied: they
/// are those of another tenant.
Status answer_purge(const NodeContext& context, const grpc::ServerContext& call,
                    const proto::PurgeRequest& request, proto::PurgeReply* reply);
}  // namespace terrace
