#include "server/node/cluster/node_tenants.h"

#include <algorithm>
#include <utility>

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

void NodeTenants::apply() {
  parts_.loop->arm(&timer_, next_period_start(parts_.loop->now(), kTenantsPollPeriod));
  const auto renew = [](auto& applied, const auto& now) {
    return std::exchange(applied, now) != now;
  };
  const bool new_rules = renew(applied_, rules());
  if (new_rules) {
    parts_.credentials->follow_cluster(applied_->tokens);
    digest_ = applied_->digest();
  }
  if (renew(applied_tables_, parts_.credentials->tenants()) || new_rules) limit_ages();
  if (renew(applied_view_, view_) || new_rules) limit_bytes();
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
  const double share = share_of_weights(view_.get(), parts_.config->node_id);
  std::unordered_map<DomainId, uint64_t> limits;
  for (const auto& [tenant, bytes] : applied_->bytes_max) {
    const double own = std::min(static_cast<double>(bytes.value) * share, 0x1p63);
    if (bytes.value > 0)
      limits[parts_.domain_of(tenant)] = static_cast<uint64_t>(std::max(own, 1.));
  }
  parts_.store->limit_tenants(std::move(limits));
}
}  // namespace terrace
