#include "server/controller/members/stored_members.h"

#include <utility>

#include "proto/cluster_messages.h"
#include "proto/controller.pb.h"
#include "server/controller/stores/checked_message.h"

namespace terrace {

std::string encoded_cluster_view(const ClusterView& view) {
  proto::ClusterView message;
  pack_cluster_view(view, &message);
  return message.SerializeAsString();
}

std::string to_bytes(const MembershipRecord& record) {
  proto::StoredMembers message;
  // Membership derives the lost members again.
  message.set_view(
      encoded_cluster_view({record.view.epoch, record.view.members, record.view.copy_rates}));
  for (const MembershipRecord::Process& process : record.processes) {
    message.add_boot_ids(process.boot_id);
    message.add_ordered(static_cast<uint32_t>(process.ordered));
  }
  if (!record.missing.empty()) message.set_missing(encoded_cluster_view({0, record.missing, {}}));
  return with_checksum(message);
}

StatusOr<MembershipRecord> membership_record_of(std::string_view bytes) {
  const Status damaged = error(StatusCode::kDataLoss, "stored members are damaged");
  proto::StoredMembers message;
  proto::ClusterView packed;
  if (!parse_checked(bytes, &message) || !packed.ParseFromString(message.view())) return damaged;
  StatusOr<ClusterView> view = unpack_cluster_view(packed);
  const int count = packed.members_size();
  if (!view.ok() || message.boot_ids_size() != count || message.ordered_size() != count) {
    return damaged;
  }
  if (!packed.ParseFromString(message.missing())) return damaged;
  StatusOr<ClusterView> missing = unpack_cluster_view(packed);
  if (!missing.ok()) return damaged;
  MembershipRecord record{*std::move(view), {}, std::move(missing->members)};
  for (int i = 0; i < count; ++i) {
    if (message.ordered(i) > static_cast<uint32_t>(NodeState::gone)) return damaged;
    record.processes.push_back({message.boot_ids(i), static_cast<NodeState>(message.ordered(i))});
  }
  return record;
}

std::string to_bytes(const PurgeLog& purges) {
  proto::StoredPurges message;
  message.set_purges(purges.encode());
  return with_checksum(message);
}

StatusOr<PurgeLog> stored_purges_of(std::string_view bytes) {
  const Status damaged = error(StatusCode::kDataLoss, "stored purges are damaged");
  proto::StoredPurges message;
  if (!parse_checked(bytes, &message)) return damaged;
  StatusOr<PurgeLog> purges = PurgeLog::decode(message.purges());
  if (!purges.ok()) return damaged;
  return purges;
}

std::string to_bytes(const TenantRules& rules) {
  proto::StoredTenants message;
  message.set_rules(rules.encode());
  return with_checksum(message);
}

StatusOr<TenantRules> stored_tenants_of(std::string_view bytes) {
  const Status damaged = error(StatusCode::kDataLoss, "stored rules of tenants are damaged");
  proto::StoredTenants message;
  if (!parse_checked(bytes, &message)) return damaged;
  StatusOr<TenantRules> rules = TenantRules::decode(message.rules());
  if (!rules.ok()) return damaged;
  return rules;
}
}  // namespace terrace
