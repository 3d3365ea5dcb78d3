#include "server/node/cluster/node_tenants.h"

#include <algorithm>
#include <set>
#include <utility>
#include <vector>

#include "base/loop/period.h"
#include "proto/controller.pb.h"
#include "server/node/config/node_identity.h"
#include "server/node/learning/remote_controller.h"
#include "storage/chunk_store.h"
#include "storage/maintenance/purger.h"

namespace terrace {
namespace {
constexpr Nanos kTenantsPollPeriod = milliseconds(500);

/// 1 for a node that is in no view yet.
double share_of_weights(const ClusterView* view, const std::string& node) {
  const ClusterMember* const own = view == nullptr ? nullptr : view->find(node);
  if (own == nullptr) return 1;
  double weights = 0;
  for (const ClusterMember& member : view->members) {
    if (member.state != NodeState::gone || &member == own) weights += member.weight;
  }
  return own->weight / weights;
}

bool has_cluster_quota(const TenantRules& rules, const std::string& tenant) {
  const auto rule = rules.bytes_max.find(tenant);
  return rule != rules.bytes_max.end() && rule->second.value > 0;
}

QuotaAnswer unpack_quota_answer(const proto::HeartbeatReply& reply) {
  if (!reply.has_grants_quotas()) return {QuotaAnswer::Kind::unaware};
  if (!reply.grants_quotas()) return {QuotaAnswer::Kind::withheld};
  QuotaAnswer answer{QuotaAnswer::Kind::granted};
  for (const auto& [tenant, grant] : reply.quota_grants()) {
    answer.grants[tenant] = {grant.quota(), grant.kept_bytes(), grant.bytes_max()};
  }
  return answer;
}
}  // namespace

NodeTenants::NodeTenants(Parts parts)
    : parts_(std::move(parts)), file_(parts_.config->store.data_directory, "TENANTS") {}

void NodeTenants::recover() {
  const NodeConfig& config = *parts_.config;
  if (!config.join.empty()) {
    const StatusOr<TenantRules> saved = TenantRules::decode(file_.load().value_or(""));
    if (!saved.ok()) log_warning("event=file_ignored file=TENANTS error=\"{}\"", saved.status());
    if (saved.ok()) {
      const MutexLock lock(&mutex_);
      rules_ = std::make_shared<const TenantRules>(*saved);
    }
    // After a failure, the heartbeats make up for it. Until then the node cannot join.
    RemoteController controller(config, joined_controllers(config));
    (void)sync(&controller);
  }
  apply();
}

NodeTenants::Rules NodeTenants::rules() const {
  const MutexLock lock(&mutex_);
  return rules_;
}

Status NodeTenants::sync(RemoteController* controller) {
  TenantRules all = *rules();
  proto::SyncTenantsRequest request;
  request.set_rules(all.encode());
  proto::SyncTenantsReply reply;
  TERRACE_RETURN_IF_ERROR(controller->sync_tenants(request, &reply));
  TERRACE_ASSIGN_OR_RETURN(const TenantRules theirs, TenantRules::decode(reply.rules()));
  if (!all.merge(theirs)) return ok_status();
  log_info("event=tenants_changed max_ages={} quotas={} tokens={}", all.max_age_s.size(),
           all.bytes_max.size(), all.tokens.size());
  file_.save(all.encode());
  const MutexLock lock(&mutex_);
  rules_ = std::make_shared<const TenantRules>(std::move(all));
  return ok_status();
}

void NodeTenants::follow(std::shared_ptr<const ClusterView> view) {
  if (view == view_) return;
  view_ = std::move(view);
  share_ = share_of_weights(view_.get(), parts_.config->node_id);
}

TenantUse NodeTenants::use_of(DomainId domain) const {
  const NamespaceUsage usage = parts_.store->usage(domain);
  return {usage.bytes, usage.pinned_bytes, usage.added_bytes};
}

void NodeTenants::report(proto::HeartbeatRequest* heartbeat) const {
  std::set<std::string> known = parts_.tenants_with_namespaces();
  const ServerCredentials::Tokens tokens = parts_.credentials->tokens();
  for (const TokenConfig& token : *tokens) {
    if (!applied_->tokens.contains(token.sha256)) known.insert(token.tenant);
  }
  std::erase_if(
      known, [](const std::string& tenant) { return tenant.size() > TenantRules::kNameBytesMax; });
  std::vector<std::string> tenants(known.begin(), known.end());
  std::stable_partition(tenants.begin(), tenants.end(), [this](const std::string& tenant) {
    return has_cluster_quota(*applied_, tenant);
  });
  tenants.resize(std::min(tenants.size(), kReportedTenantsMax));

  heartbeat->set_reports_tenants(true);
  for (const std::string& tenant : tenants) {
    const TenantUse use = use_of(parts_.domain_of(tenant));
    proto::HeartbeatRequest::TenantUse& packed = (*heartbeat->mutable_tenant_uses())[tenant];
    packed.set_bytes(use.bytes);
    packed.set_pinned_bytes(use.pinned_bytes);
    packed.set_added_bytes(use.added_bytes);
  }
}

void NodeTenants::note_answer(const proto::HeartbeatRequest& heartbeat,
                              const proto::HeartbeatReply& reply) {
  Answered answered{{}, unpack_quota_answer(reply)};
  for (const auto& [tenant, use] : heartbeat.tenant_uses()) {
    answered.reported[tenant] = {use.bytes(), use.pinned_bytes(), use.added_bytes()};
  }
  const MutexLock lock(&mutex_);
  answered_ = std::move(answered);
}

std::optional<NodeTenants::Answered> NodeTenants::take_answer() {
  const MutexLock lock(&mutex_);
  return std::exchange(answered_, std::nullopt);
}

void NodeTenants::apply() {
  parts_.loop->arm(&timer_, next_period_start(parts_.loop->now(), kTenantsPollPeriod));
  const auto renew = [](auto& applied, const auto& now) {
    return std::exchange(applied, now) != now;
  };
  // Before the rules, so that those are as new as its grants.
  if (std::optional<Answered> answered = take_answer()) {
    quotas_.answered(std::move(answered->reported), std::move(answered->answer),
                     parts_.loop->now());
  }
  const Rules before = applied_;
  const bool new_rules = renew(applied_, rules());
  if (new_rules) {
    if (before != nullptr) forget_ended_quotas(*before);
    parts_.credentials->follow_cluster(applied_->tokens);
    digest_ = applied_->digest();
  }
  if (renew(applied_tables_, parts_.credentials->tenants()) || new_rules) limit_ages();
  limit_bytes();
}

void NodeTenants::forget_ended_quotas(const TenantRules& before) {
  for (const auto& [tenant, rule] : before.bytes_max) {
    if (!has_cluster_quota(*applied_, tenant)) quotas_.forget(tenant);
  }
}

void NodeTenants::limit_ages() {
  PurgeGuard::MaxAges ages;
  const auto add = [&ages](const std::string& tenant, seconds age) {
    if (age.count() == 0) return;
    seconds& lowest = ages.try_emplace(tenant, age).first->second;
    lowest = std::min(lowest, age);
  };
  for (const TenantConfig& tenant : *applied_tables_) add(tenant.name, tenant.max_age);
  for (const auto& [tenant, age] : applied_->max_age_s) add(tenant, seconds(age.value));
  parts_.store->purger().limit_ages(std::move(ages));
}

void NodeTenants::limit_bytes() {
  TenantLimits limits;
  for (const auto& [tenant, rule] : applied_->bytes_max) {
    const uint64_t quota = rule.value;
    if (quota == 0) continue;
    const DomainId domain = parts_.domain_of(tenant);
    const TenantUse use = use_of(domain);
    const QuotaLimit limit = quotas_.limit(tenant, quota, use, share_, parts_.loop->now());
    limits[domain] = {quota, limit.bytes_max, limit.kept_bytes};
  }
  parts_.store->limit_tenants(std::move(limits));
}
}  // namespace terrace
