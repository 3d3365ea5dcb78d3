#include "server/service/grpc_caller.h"

#include "base/identity.h"

namespace terrace {

Status refuse_call(const ServerCredentials& credentials, const grpc::ServerContext& call,
                   StatusCode code, const std::string& why) {
  return credentials.refuse(call.peer(), error(code, why));
}

StatusOr<TokenConfig> token_of(const ServerCredentials& credentials,
                               const grpc::ServerContext& call) {
  const auto header = call.client_metadata().find("authorization");
  const std::string prefix = "Bearer ";
  if (header == call.client_metadata().end() || !header->second.starts_with(prefix)) {
    return refuse_call(credentials, call, StatusCode::kUnauthenticated,
                       "no token: set ClientConfig::token, or --token-file of the command line");
  }
  const std::string token(header->second.data() + prefix.size(),
                          header->second.size() - prefix.size());
  const std::string digest = sha256(token).hex();
  const ServerCredentials::Tokens tokens = credentials.tokens();
  for (const TokenConfig& known : *tokens) {
    if (known.sha256 == digest) return known;
  }
  return refuse_call(credentials, call, StatusCode::kUnauthenticated, "unknown token");
}

StatusOr<std::string> tenant_of(const ServerCredentials& credentials,
                                const grpc::ServerContext& call, const std::string& asked_tenant) {
  if (credentials.dev()) return asked_tenant.empty() ? "default" : asked_tenant;
  TERRACE_ASSIGN_OR_RETURN(const TokenConfig known, token_of(credentials, call));
  if (!asked_tenant.empty() && asked_tenant != known.tenant && !known.any_tenant) {
    return refuse_call(credentials, call, StatusCode::kPermissionDenied,
                       "this token is for tenant \"" + known.tenant + "\", not \"" +
                           asked_tenant.substr(0, 256) + "\"");
  }
  return asked_tenant.empty() ? known.tenant : asked_tenant;
}
}  // namespace terrace
