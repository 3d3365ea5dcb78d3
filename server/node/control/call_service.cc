#include "server/node/control/call_service.h"

#include <algorithm>

#include "base/identity.h"
#include "server/node/control/node_credentials.h"

namespace terrace {

Status no_answer() {
  return error(StatusCode::kUnavailable, "node is busy: no answer from its loop within 5 s");
}

void pause_call(Nanos duration) {
  std::promise<void> never;
  (void)never.get_future().wait_for(duration);
}

StatusOr<std::vector<Status>> run_each_on_loop(Loop* loop, size_t count, Nanos timeout,
                                               const std::function<bool()>& wanted,
                                               std::function<void(size_t, LoopCallback)> start) {
  constexpr Nanos kCheckPeriod = milliseconds(100);
  struct All {
    std::vector<Status> results;
    size_t left = 0;
    std::promise<void> over;
  };
  if (count == 0) return std::vector<Status>();
  const auto all = std::make_shared<All>();
  all->results.resize(count);
  all->left = count;
  std::future<void> over = all->over.get_future();
  TERRACE_RETURN_IF_ERROR(loop->post([all, count, start = std::move(start)] {
    for (size_t i = 0; i < count; ++i) {
      start(i, [all, i](Status result) {
        all->results[i] = std::move(result);
        if (--all->left == 0) all->over.set_value();
      });
    }
  }));
  for (Nanos left = timeout; left > Nanos(0); left -= kCheckPeriod) {
    if (over.wait_for(std::min(left, kCheckPeriod)) == std::future_status::ready)
      return all->results;
    if (wanted && !wanted())
      return error(StatusCode::kCancelled, "cancelled; operations that started continue");
  }
  return error(StatusCode::kDeadlineExceeded, "not done in time; operations that started continue");
}

namespace {

Status refuse_call(const NodeContext& context, const grpc::ServerContext& call, StatusCode code,
                   const std::string& why) {
  return context.credentials->refuse(call.peer(), error(code, why));
}

/// The configured token that the caller sent. kUnauthenticated.
StatusOr<TokenConfig> token_of(const NodeContext& context, const grpc::ServerContext& call) {
  const auto header = call.client_metadata().find("authorization");
  const std::string prefix = "Bearer ";
  if (header == call.client_metadata().end() || !header->second.starts_with(prefix)) {
    return refuse_call(context, call, StatusCode::kUnauthenticated,
                       "no token: set ClientConfig::token, or --token-file of the command line");
  }
  const std::string token(header->second.data() + prefix.size(),
                          header->second.size() - prefix.size());
  const std::string digest = sha256(token).hex();
  const NodeCredentials::Tokens tokens = context.credentials->tokens();
  for (const TokenConfig& known : *tokens) {
    if (known.sha256 == digest) return known;
  }
  return refuse_call(context, call, StatusCode::kUnauthenticated, "unknown token");
}
}  // namespace

Status authenticate(const NodeContext& context, const grpc::ServerContext& call,
                    const std::string& asked_tenant, std::string* tenant) {
  if (context.config->dev) {
    *tenant = asked_tenant.empty() ? "default" : asked_tenant;
    return ok_status();
  }
  TERRACE_ASSIGN_OR_RETURN(const TokenConfig known, token_of(context, call));
  if (!asked_tenant.empty() && asked_tenant != known.tenant && !known.any_tenant) {
    return refuse_call(context, call, StatusCode::kPermissionDenied,
                       "this token is for tenant \"" + known.tenant + "\", not \"" +
                           asked_tenant.substr(0, 256) + "\"");
  }
  *tenant = asked_tenant.empty() ? known.tenant : asked_tenant;
  return ok_status();
}

bool acts_for_any_tenant(const NodeContext& context, const grpc::ServerContext& call) {
  if (context.config->dev) return true;
  const StatusOr<TokenConfig> known = token_of(context, call);
  return known.ok() && known->any_tenant;
}

bool is_administrator(const NodeContext& context, const grpc::ServerContext& call) {
  if (context.config->dev) return true;
  const StatusOr<TokenConfig> known = token_of(context, call);
  return known.ok() && known->admin;
}

Status authenticate_admin(const NodeContext& context, const grpc::ServerContext& call) {
  if (context.config->dev) return ok_status();
  TERRACE_ASSIGN_OR_RETURN(const TokenConfig known, token_of(context, call));
  if (known.admin) return ok_status();
  return refuse_call(context, call, StatusCode::kPermissionDenied,
                     "the token of tenant \"" + known.tenant +
                         "\" is not an administrator's: set admin = true in its [[token]]");
}
}  // namespace terrace
