#include "tools/cli/cluster/publish_all.h"

#include <algorithm>

#include "base/chunk_key.h"
#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/output.h"

namespace terrace {

StatusOr<bool> has_shared_tier(const Globals& globals, const std::string& node) {
  TERRACE_ASSIGN_OR_RETURN(const proto::TierStatusReply status,
                           admin_call<proto::TierAdmin>(globals, node, proto::TierStatusRequest(),
                                                        &proto::TierAdmin::Stub::TierStatus));
  return std::ranges::any_of(status.tiers(),
                             [](const auto& tier) { return tier.tier() == name_of(Tier::shared); });
}

PublishResult publish_all(const Globals& globals, const std::string& node) {
  const StatusOr<AdminCall> call = begin_admin_call(globals, node, true);
  if (!call.ok()) return {.status = call.status()};
  const auto stub = proto::TierAdmin::NewStub(call->channel);
  const auto stream = stub->PublishAll(call->context.get(), {});
  proto::PublishAllProgress step;
  Progress bar("publish", 0, !globals.json);
  while (stream->Read(&step)) {
    bar.show(step.published(), human_count(step.published()) + " objects");
  }
  const grpc::Status finished = stream->Finish();
  if (finished.error_code() == grpc::StatusCode::UNIMPLEMENTED) {
    return {.status = error(StatusCode::kFailedPrecondition,
                            "node " + node + " cannot publish on request: upgrade it")};
  }
  PublishResult result{step.published(), step.lacking(),
                       end_of_stream(finished, step.over(), node)};
  const auto code = static_cast<StatusCode>(step.code());
  if (code != StatusCode::kOk) result.status.update(error(code, step.message()));
  return result;
}
}  // namespace terrace
