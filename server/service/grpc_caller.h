// Who makes a gRPC call: its token and its tenant. Thread-safe.
#pragma once
#include <grpcpp/grpcpp.h>

#include <string>

#include "server/service/server_credentials.h"

namespace terrace {

/// Logs the refusal at a limited rate, and returns it.
Status refuse_call(const ServerCredentials& credentials, const grpc::ServerContext& call,
                   StatusCode code, const std::string& why);
/// The configured token that the caller sent. kUnauthenticated.
StatusOr<TokenConfig> token_of(const ServerCredentials& credentials,
                               const grpc::ServerContext& call);
/// The tenant that the bearer token belongs to, or with --dev or any_tenant the one that the call
/// names. kUnauthenticated, kPermissionDenied (another tenant's token).
StatusOr<std::string> tenant_of(const ServerCredentials& credentials,
                                const grpc::ServerContext& call, const std::string& asked_tenant);
}  // namespace terrace
