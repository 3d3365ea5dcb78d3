// The calls Purge and ProposePurges of proto/tiers.proto. They run on a gRPC thread.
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
/// Errors as authenticate() and NodePurges::propose().
Status answer_purge_proposal(const NodeContext& context, const grpc::ServerContext& call,
                             proto::PurgeProposal request, proto::PurgeProposalReply* reply);
}  // namespace terrace
