#include "server/node/control/call_service.h"

#include <algorithm>

#include "server/service/grpc_caller.h"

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

Status authenticate(const NodeContext& context, const grpc::ServerContext& call,
                    const std::string& asked_tenant, std::string* tenant) {
  TERRACE_ASSIGN_OR_RETURN(*tenant, tenant_of(*context.credentials, call, asked_tenant));
  return ok_status();
}

bool acts_for_any_tenant(const NodeContext& context, const grpc::ServerContext& call) {
  if (context.config->dev) return true;
  const StatusOr<TokenConfig> known = token_of(*context.credentials, call);
  return known.ok() && known->any_tenant;
}

bool is_administrator(const NodeContext& context, const grpc::ServerContext& call) {
  if (context.config->dev) return true;
  const StatusOr<TokenConfig> known = token_of(*context.credentials, call);
  return known.ok() && known->admin;
}

Status authenticate_admin(const NodeContext& context, const grpc::ServerContext& call) {
  if (context.config->dev) return ok_status();
  TERRACE_ASSIGN_OR_RETURN(const TokenConfig known, token_of(*context.credentials, call));
  if (known.admin) return ok_status();
  return refuse_call(*context.credentials, call, StatusCode::kPermissionDenied,
                     "the token of tenant \"" + known.tenant +
                         "\" is not an administrator's: set admin = true in its [[token]]");
}
}  // namespace terrace
