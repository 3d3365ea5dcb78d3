// Fills the replies about objects and tiers. Loop thread only.
#pragma once
#include "proto/tiers.pb.h"
#include "server/node/requests/session.h"
#include "storage/types/admin_jobs.h"

namespace terrace {

proto::ExplainReply explain_reply(const NodeContext& context, NamespaceId ns, const ChunkKey& key);
proto::VerifyProgress verify_progress(const VerifyPass& pass);
proto::PublishAllProgress publish_progress(const PublishPass& pass);
proto::ResizeProgress resize_progress(const ResizePass& pass);
proto::TrimDevicesProgress trim_progress(const TrimPass& pass);
/// `only_tenant`: the reply has no other tenant.
proto::TierStatusReply tier_status_reply(const NodeContext& context,
                                         const std::optional<std::string>& only_tenant);
}  // namespace terrace
