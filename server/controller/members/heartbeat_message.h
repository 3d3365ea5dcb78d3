// Checks and converts the heartbeat of a node, and packs its grants. Pure functions.
#pragma once
#include "base/status.h"
#include "cluster/membership.h"
#include "cluster/quota/quota_ledger.h"

namespace terrace {
namespace proto {
class HeartbeatReply;
class HeartbeatRequest;
}  // namespace proto

/// kInvalidArgument names the node and what is wrong.
StatusOr<NodeHeartbeat> unpack_heartbeat(const proto::HeartbeatRequest& request);
/// `beat`: of the same request. kInvalidArgument: it has too many tenants, or an impossible one.
StatusOr<QuotaLedger::Report> unpack_quota_report(const proto::HeartbeatRequest& request,
                                                  const NodeHeartbeat& beat);
void pack_quota_answer(const QuotaAnswer& answer, proto::HeartbeatReply* reply);
}  // namespace terrace
