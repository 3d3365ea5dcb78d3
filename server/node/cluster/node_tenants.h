// Applies the promises to tenants on this node: the rules of the cluster, and the maximum ages in
// the node's own files. Of two ages, the lower one holds. The node keeps the rules over a restart,
// and teaches them to a controller that has lost them. Loop thread only, except for sync() and
// note_answer().
#pragma once
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>

#include "base/loop/loop.h"
#include "cluster/cluster_view.h"
#include "cluster/quota/quota_follower.h"
#include "cluster/tenant_rules.h"
#include "kernels/mutex.h"
#include "server/node/cluster/checked_file.h"
#include "server/node/config/config.h"
#include "server/service/server_credentials.h"
#include "storage/types/tenant_domain.h"

namespace terrace {

class ChunkStore;
class RemoteController;
namespace proto {
class HeartbeatReply;
class HeartbeatRequest;
}  // namespace proto

class NodeTenants {
 public:
  /// All outlive the object.
  struct Parts {
    const NodeConfig* config;
    Loop* loop;
    ServerCredentials* credentials;
    ChunkStore* store;
    std::function<DomainId(const std::string& tenant)> domain_of;
    std::function<std::set<std::string>()> tenants_with_namespaces;
  };
  explicit NodeTenants(Parts parts);
  ~NodeTenants() { parts_.loop->disarm(&timer_); }

  /// Before the node serves: applies the saved rules and those of the controller. Blocks for a
  /// second for each controller that does not answer.
  void recover();
  /// Merges the node's rules with the controller's. The node applies them within a second. Blocks
  /// likewise. One thread at a time.
  Status sync(RemoteController* controller);
  /// Without a grant, the node's part of a quota follows its weight in this view. Null: it has
  /// none.
  void follow(std::shared_ptr<const ClusterView> view);
  /// Adds what the node has of each tenant that has a namespace, or a token in the node's files.
  void report(proto::HeartbeatRequest* heartbeat) const;
  /// Takes the grants of the reply. The node applies them within a second. Thread-safe.
  void note_answer(const proto::HeartbeatRequest& heartbeat, const proto::HeartbeatReply& reply);
  /// Of the rules that are applied.
  uint64_t digest() const { return digest_; }

 private:
  using Rules = std::shared_ptr<const TenantRules>;
  struct Answered {
    TenantUses reported;
    QuotaAnswer answer;
  };
  Rules rules() const;
  std::optional<Answered> take_answer();
  TenantUse use_of(DomainId domain) const;
  void forget_ended_quotas(const TenantRules& before);
  void apply();
  void limit_ages();
  void limit_bytes();

  const Parts parts_;
  CheckedFileSaver file_;
  std::shared_ptr<const ClusterView> view_;
  double share_ = 1;  // of the weights in `view_`
  QuotaFollower quotas_;
  // What is applied.
  Rules applied_;
  ServerCredentials::Tenants applied_tables_;
  uint64_t digest_ = 0;
  Timer timer_{[this] { apply(); }};

  mutable Mutex mutex_;
  Rules rules_ TERRACE_GUARDED_BY(mutex_) = std::make_shared<TenantRules>();
  std::optional<Answered> answered_ TERRACE_GUARDED_BY(mutex_);  // not applied yet
};
}  // namespace terrace
