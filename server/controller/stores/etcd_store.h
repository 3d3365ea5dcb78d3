// Keeps all that a controller stores in etcd, which several controllers share. One of them
// leads: its key exists as long as it extends its lease. Every write depends on that key, so a
// controller that was replaced cannot change anything.
#pragma once
#include <atomic>
#include <condition_variable>
#include <mutex>
#include <string>
#include <thread>
#include <vector>

#include "base/system/log.h"
#include "server/controller/stores/election.h"
#include "server/controller/stores/etcd_client.h"
#include "server/controller/stores/state_store.h"

namespace terrace {

class EtcdStore final : public StateStore {
 public:
  /// `servers`: those of `config`. `clock` outlives the store. Begins to stand for election with
  /// serve().
  EtcdStore(const EtcdConfig& config, const std::vector<std::string>& servers, const Clock* clock);
  /// Gives the leadership back, so that no other controller waits for the lease to end.
  ~EtcdStore() override;

  void serve(const std::string& address) override;
  uint64_t term() const override;
  std::string leader() const override;
  std::string name() const override { return "etcd " + config_.endpoints; }
  Status check() override;
  StatusOr<std::string> load(StoredPart part) override;
  Status save(StoredPart part, const std::string& bytes) override;
  StatusOr<std::string> set_aside(StoredPart part) override;

 private:
  /// Each part has its own client, because they differ in their threads.
  struct Part {
    const std::string key;
    EtcdClient client;
    std::string damaged_key() const { return key + ".damaged"; }
  };
  Part& part_of(StoredPart part) {
    if (part == StoredPart::purges) return purges_;
    if (part == StoredPart::tenants) return tenants_;
    return part == StoredPart::parameters ? parameters_ : members_;
  }
  void limit_history(EtcdClient* client);
  /// False: etcd may have other users.
  StatusOr<bool> compact_if_alone(EtcdClient* client);

  /// Of the election's thread.
  void stand_for_election();
  Status take(Election::Step step);
  Status ask();
  void note(const Status& status, uint64_t term);

  const EtcdConfig config_;
  const Clock* const clock_;
  const std::string leader_key_;
  std::string address_;  // before the thread begins
  Part parameters_;
  Part members_;
  Part purges_;
  Part tenants_;
  std::atomic<int64_t> saves_{0};
  std::atomic<bool> shared_{false};  // the log says that etcd may have other users
  EtcdClient votes_;                 // of the election's thread

  mutable std::mutex mutex_;  // guards all below
  Election election_;
  std::string leader_;
  Status last_step_;
  std::condition_variable woken_;
  bool stopping_ = false;

  uint64_t last_term_ = 0;  // of the election's thread, like the next
  FaultLog faults_{"election_works"};
  std::thread thread_;
};
}  // namespace terrace
