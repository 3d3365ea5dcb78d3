#include "server/node/control/purge_service.h"

#include <utility>

#include "server/node/cluster/node_purges.h"
#include "server/node/config/node_identity.h"
#include "server/node/control/call_service.h"
#include "storage/maintenance/purger.h"

namespace terrace {
namespace {
constexpr Nanos kNextPurgesWait = seconds(60);  // the command may have died

/// A call without a deadline has 24 days.
Nanos time_left(const grpc::ServerContext& call) {
  const gpr_timespec deadline = call.raw_deadline();
  return milliseconds(gpr_time_to_millis(gpr_time_sub(deadline, gpr_now(deadline.clock_type))));
}
}  // namespace

Status answer_purge(const NodeContext& context, const grpc::ServerContext& call,
                    const proto::PurgeRequest& request, proto::PurgeReply* reply) {
  std::string tenant;
  TERRACE_RETURN_IF_ERROR(authenticate(context, call, request.tenant(), &tenant));
  TERRACE_ASSIGN_OR_RETURN(PurgeLog news, context.purges->news_in(request.purges()));
  TERRACE_ASSIGN_OR_RETURN(const PurgeLog watched, PurgeLog::decode(request.watched()));
  news.merge(watched);
  if (news.of_tenant(tenant) != news) {
    return error(StatusCode::kPermissionDenied,
                 "the call is for tenant \"" + tenant + "\", but has purges of another tenant");
  }
  const auto answer = [node = &context, tenant, news, watched,
                       more_follow = request.more_follow()]() -> StatusOr<proto::PurgeReply> {
    if (node->draining) return error(StatusCode::kUnavailable, "it is shutting down");
    proto::PurgeReply out;
    if (!watched.empty()) {
      node->store->purger().postpone_overwriting(more_follow ? kNextPurgesWait : Nanos(0));
    }
    node->purges->learn(news);
    node->purges->report(tenant, watched, &out);
    return out;
  };
  TERRACE_ASSIGN_OR_RETURN(auto answered, on_loop(context.loop, answer));
  TERRACE_ASSIGN_OR_RETURN(*reply, std::move(answered));
  if (watched.empty()) context.purges->list(tenant, request.brief(), reply);
  reply->set_has_index(context.index != nullptr);
  reply->set_index_endpoint(named_index_endpoint(*context.config));
  return ok_status();
}

Status answer_purge_proposal(const NodeContext& context, const grpc::ServerContext& call,
                             proto::PurgeProposal request, proto::PurgeProposalReply* reply) {
  std::string tenant;
  TERRACE_RETURN_IF_ERROR(authenticate(context, call, request.tenant(), &tenant));
  request.set_tenant(tenant);  // the controller refuses the purges of any other one
  // The node gives up first, so that the command learns the cause.
  return context.purges->propose(request, time_left(call) * 9 / 10, reply);
}
}  // namespace terrace
