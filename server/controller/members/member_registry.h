// Runs the Membership while this controller leads, and answers the calls about members and about
// the purges and rules of tenants that they must obey. One thread stores each of these before any
// caller sees it; heartbeats do not wait for the store. Thread-safe.
#pragma once
#include <condition_variable>
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <thread>

#include "base/purge/purge_log.h"
#include "base/system/log.h"
#include "cluster/membership.h"
#include "cluster/quota/quota_ledger.h"
#include "cluster/tenant_rules.h"
#include "server/controller/stores/state_store.h"

namespace terrace {
namespace proto {
class ClusterStatusReply;
class HeartbeatReply;
class HeartbeatRequest;
class PurgeProposal;
class PurgeProposalReply;
class SetNodeStateRequest;
class SyncPurgesReply;
class SyncPurgesRequest;
class SyncTenantsReply;
class SyncTenantsRequest;
}  // namespace proto

class MemberRegistry {
 public:
  struct Overview {
    bool leads = false;  // and has loaded the members
    ClusterView view;
    bool cut_off = false;
    uint64_t store_failures = 0;
  };

  /// `store` and `clock` outlive the object.
  MemberRegistry(StateStore* store, const Clock* clock, const MembershipOptions& options);
  ~MemberRegistry();
  MemberRegistry(const MemberRegistry&) = delete;
  MemberRegistry& operator=(const MemberRegistry&) = delete;

  // The calls of proto/controller.proto. Errors as those of Membership, and kUnavailable: no
  // controller leads, or the store does not answer.
  Status heartbeat(const proto::HeartbeatRequest& request, proto::HeartbeatReply* reply);
  Status status(proto::ClusterStatusReply* reply);
  /// Blocks until the view is stored, for at most 5 s.
  Status set_state(const proto::SetNodeStateRequest& request, proto::ClusterStatusReply* reply);
  /// Blocks likewise until the purges are stored. kInvalidArgument: they are no log.
  Status sync_purges(const proto::SyncPurgesRequest& request, proto::SyncPurgesReply* reply);
  /// The same for new purges. kInvalidArgument also if they differ in tenant or number.
  Status propose_purges(const proto::PurgeProposal& request, proto::PurgeProposalReply* reply);
  /// The same for the rules of tenants. kResourceExhausted: they would exceed their size.
  Status sync_tenants(const proto::SyncTenantsRequest& request, proto::SyncTenantsReply* reply);

  Overview overview() const;
  /// Of the latest load or save of this leader.
  Status store_status() const;
  /// Callers that wait, and later ones, get kUnavailable. Waits for a running call of the store.
  void stop();

 private:
  using Lock = std::unique_lock<std::mutex>;
  /// A part into which callers merge their copies.
  template <class Record>
  struct Merged {
    Record stored;  // only the storing thread changes it
    uint64_t digest = 0;
    Record unstored;
  };

  /// Empty: this controller leads, and has the members. Otherwise the address of the leader.
  StatusOr<std::string> other_leader(Lock* lock);
  bool has_members() const;
  /// Waits until the store has what the parts have as `unstored` now.
  Status await_store(const char* what, Lock* lock);
  QuotaAnswer count_tenants(const std::string& node, const QuotaLedger::Report& report);
  void fill_status(proto::ClusterStatusReply* reply) const;

  // Of the storing thread. They release the lock while they call the store.
  void run();
  void take_over(uint64_t term, Lock* lock);
  template <class Record>
  StatusOr<Record> load(StoredPart part, StatusOr<Record> (*parse)(std::string_view));
  void store_news(Lock* lock);
  template <class Record>
  Status store_news(StoredPart part, Merged<Record>* merged, const Record& once, Lock* lock);
  void advance(Lock* lock);
  void note_store(const Status& status);

  StateStore* const store_;
  const Clock* const clock_;
  const MembershipOptions options_;
  FaultLog refusals_;
  FaultLog store_faults_{"member_store_works"};

  mutable std::mutex mutex_;  // guards all below
  std::condition_variable work_;
  std::condition_variable progress_;
  bool stopping_ = false;
  std::unique_ptr<Membership> membership_;  // null: it does not lead, or has not loaded them
  uint64_t term_ = 0;                       // for which they were loaded
  std::string encoded_view_;                // made once for all replies
  Merged<PurgeLog> purges_;
  /// Those that wait for the store, by `merges_`. Each gets one attempt: if it were stored after
  /// its command has given up, it would erase newer objects.
  std::map<uint64_t, PurgeLog> proposals_;
  PurgeLog::Numbers accepted_;  // of the latest proposals, which the store may not have
  Merged<TenantRules> tenants_;
  QuotaLedger quotas_;
  uint64_t merges_ = 0;  // into `unstored` of either
  uint64_t stored_merges_ = 0;
  Status store_status_;
  uint64_t store_failures_ = 0;
  std::thread thread_;
};
}  // namespace terrace
