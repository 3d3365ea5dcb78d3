// The bytes in which the store keeps the members, their purges and the rules of tenants. Pure.
#pragma once
#include <string>
#include <string_view>

#include "base/purge/purge_log.h"
#include "base/status.h"
#include "cluster/membership.h"
#include "cluster/tenant_rules.h"

namespace terrace {

/// An encoded ClusterView of proto/cluster.proto.
std::string encoded_cluster_view(const ClusterView& view);
/// StoredMembers of proto/controller.proto, then its CRC-32C.
std::string to_bytes(const MembershipRecord& record);
/// kDataLoss: the bytes are damaged.
StatusOr<MembershipRecord> membership_record_of(std::string_view bytes);
/// The same with StoredPurges.
std::string to_bytes(const PurgeLog& purges);
StatusOr<PurgeLog> stored_purges_of(std::string_view bytes);
/// The same with StoredTenants.
std::string to_bytes(const TenantRules& rules);
StatusOr<TenantRules> stored_tenants_of(std::string_view bytes);
}  // namespace terrace
