#include "server/controller/members/heartbeat_message.h"

#include <algorithm>
#include <string>

#include "base/text/printable.h"
#include "proto/cluster_messages.h"
#include "proto/controller.pb.h"

namespace terrace {
namespace {
/// With it, kClusterNodesMax members fit into the 1.5 MiB that etcd takes in one request.
constexpr size_t kMemberTextBytesMax = 350;
constexpr size_t kShownTextBytesMax = 64;
}  // namespace

StatusOr<NodeHeartbeat> unpack_heartbeat(const proto::HeartbeatRequest& request) {
  proto::ClusterMember member;
  if (!member.ParseFromString(request.member())) {
    return error(StatusCode::kInvalidArgument, "the heartbeat's member cannot be decoded");
  }
  const auto wrong = [&member](const std::string& what) {
    return error(
        StatusCode::kInvalidArgument,
        "node \"" + printable(member.name().substr(0, kShownTextBytesMax)) + "\": " + what);
  };
  const std::string text = member.name() + member.endpoint() + member.failure_domain() +
                           member.host() + member.index_endpoint();
  // The tag and the length of a further field count too.
  const size_t limit = kMemberTextBytesMax - (member.index_endpoint().empty() ? 0 : 2);
  if (text.size() > limit) {
    return wrong("its node_id, address, failure_domain, index and host identity have " +
                 std::to_string(text.size()) + " bytes together; at most " + std::to_string(limit) +
                 ". Choose shorter names");
  }
  if (printable(text) != text) {
    return wrong(
        "its node_id, address, failure_domain or index has a character that is not printable");
  }
  if (request.bytes_by_rate_size() > static_cast<int>(StoredLoad::kRates)) {
    return wrong("it reports more than " + std::to_string(StoredLoad::kRates) + " lookup rates");
  }
  NodeHeartbeat beat;
  TERRACE_ASSIGN_OR_RETURN(beat.member, unpack_member(member));
  beat.boot_id = request.boot_id();
  beat.cluster_epoch = request.cluster_epoch();
  beat.version = printable(request.version().substr(0, kShownTextBytesMax));
  beat.load.used_bytes = request.used_bytes();
  beat.load.capacity_bytes = request.capacity_bytes();
  std::copy(request.bytes_by_rate().begin(), request.bytes_by_rate().end(),
            beat.load.bytes_by_rate.begin());
  return beat;
}

StatusOr<QuotaLedger::Report> unpack_quota_report(const proto::HeartbeatRequest& request,
                                                  const NodeHeartbeat& beat) {
  const auto wrong = [&beat](const std::string& what) {
    return error(StatusCode::kInvalidArgument,
                 "node \"" + beat.member.name + "\" reports " + what + ": restart it");
  };
  QuotaLedger::Report report{std::nullopt, beat.member.weight, beat.load.used_bytes};
  if (!request.reports_tenants()) return report;
  if (request.tenant_uses().size() > kReportedTenantsMax) {
    return wrong("more than " + std::to_string(kReportedTenantsMax) + " tenants");
  }
  TenantUses& uses = report.uses.emplace();
  for (const auto& [tenant, use] : request.tenant_uses()) {
    if (tenant.size() > TenantRules::kNameBytesMax) {
      return wrong("a tenant whose name has more than " +
                   std::to_string(TenantRules::kNameBytesMax) + " bytes");
    }
    if (use.bytes() > kReportedBytesMax) {
      return wrong("more than " + std::to_string(kReportedBytesMax) + " bytes of one tenant");
    }
    uses[tenant] = {use.bytes(), use.pinned_bytes(), use.added_bytes()};
  }
  return report;
}

void pack_quota_answer(const QuotaAnswer& answer, proto::HeartbeatReply* reply) {
  reply->set_grants_quotas(answer.kind == QuotaAnswer::Kind::granted);
  for (const auto& [tenant, grant] : answer.grants) {
    proto::HeartbeatReply::QuotaGrant& packed = (*reply->mutable_quota_grants())[tenant];
    packed.set_quota(grant.quota);
    packed.set_kept_bytes(grant.kept_bytes);
    packed.set_bytes_max(grant.bytes_max);
  }
}
}  // namespace terrace
