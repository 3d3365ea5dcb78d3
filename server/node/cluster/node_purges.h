// Brings purges to the node's store: those of commands, of the controller and of the earlier run.
// A thread of its own repeats each change on a copy of the store's rules. It saves that copy in the
// data directory and exchanges it with the controller, so the loop never visits all purges.
// Loop thread only, except where a comment says otherwise.
#pragma once
#include <atomic>
#include <condition_variable>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "base/loop/loop.h"
#include "base/purge/purge_rules.h"
#include "base/system/log.h"
#include "kernels/mutex.h"
#include "server/node/config/config.h"

namespace terrace {

class Purger;
class RemoteController;
namespace proto {
class PurgeProposal;
class PurgeProposalReply;
class PurgeReply;
class SyncPurgesReply;
}  // namespace proto

class NodePurges {
 public:
  /// All arguments outlive the object.
  NodePurges(const NodeConfig& config, Loop* loop, Purger* purger);
  /// Saves what has changed. Blocks.
  ~NodePurges();

  /// Before the node serves: erases what the saved purges and those of the controller select.
  /// Blocks, also for a second for each controller that does not answer.
  void recover();
  /// As PurgeLog::decode(), without the purges that the node has. Any thread.
  StatusOr<PurgeLog> news_in(std::string_view bytes) const;
  void learn(const PurgeLog& news);
  /// Fills in the tenant's stamp, and the progress of `watched`.
  void report(const std::string& tenant, const PurgeLog& watched, proto::PurgeReply* reply);
  /// Fills in the tenant's purges or, if `brief`, the digest of all. Any thread.
  void list(const std::string& tenant, bool brief, proto::PurgeReply* reply) const;
  /// Passes a command's call to the controller, one call at a time. Blocks. Any thread. Errors as
  /// RemoteController. kFailedPrecondition: the node joins no cluster. kDeadlineExceeded: other
  /// calls have taken all of `timeout`.
  Status propose(const proto::PurgeProposal& request, Nanos timeout,
                 proto::PurgeProposalReply* reply);
  /// For heartbeats: the digest of the purges whose objects the node has erased.
  uint64_t carried_out();
  /// Why purges do not end, or are not saved.
  Status failure() const;
  /// This controller has answered a heartbeat. `differ`: it has other purges. Any thread.
  void note_heartbeat(const std::string& leader, bool differ);
  /// False after a start without saved purges, until the controller answers. The node then cannot
  /// tell whether a purge forbids a copy.
  bool informed() const { return informed_.load(std::memory_order_relaxed); }

 private:
  using Change = std::function<void(PurgeRules*)>;
  void start_thread();
  // Of the thread, and of recover().
  void run();
  /// Returns whether the log has changed.
  bool catch_up();
  void save();
  void pass_on();
  /// Returns the purges that only the controller has.
  StatusOr<PurgeLog> sync(Nanos timeout);
  StatusOr<PurgeLog> exchange(const PurgeLog::Numbers& after, Nanos timeout,
                              proto::SyncPurgesReply* reply);

  const std::string directory_;
  Loop* const loop_;
  Purger* const purger_;
  const std::unique_ptr<RemoteController> controller_;  // null: the node joins no cluster
  /// Expires with this object, for the work that the thread has posted.
  const std::shared_ptr<bool> alive_ = std::make_shared<bool>();
  std::atomic<bool> informed_{false};
  uint64_t carried_out_ = 0;

  Mutex proposal_mutex_;
  /// Like `controller_`, which only the thread uses.
  const std::unique_ptr<RemoteController> proposal_controller_ TERRACE_GUARDED_BY(proposal_mutex_);

  // Of the thread.
  FaultLog sync_faults_{"purges_synced"};
  bool unsaved_ = false;
  /// Up to these numbers the controller has had the node's purges. Nullopt: not in this run.
  std::optional<PurgeLog::Numbers> agreed_;

  mutable Mutex copy_mutex_;  // never taken on the loop after recover()
  PurgeRules copy_ TERRACE_GUARDED_BY(copy_mutex_);

  mutable Mutex mutex_;
  std::vector<Change> changes_ TERRACE_GUARDED_BY(mutex_);  // that the copy lacks
  // Versions of the log: that of the digest, the saved one, and the one that the controller has.
  uint64_t digest_version_ TERRACE_GUARDED_BY(mutex_) = 0;
  uint64_t saved_version_ TERRACE_GUARDED_BY(mutex_) = 0;
  uint64_t synced_version_ TERRACE_GUARDED_BY(mutex_) = 0;
  uint64_t digest_ TERRACE_GUARDED_BY(mutex_) = 0;
  std::string holders_ TERRACE_GUARDED_BY(mutex_);  // an encoded view; empty: unknown
  Status save_failure_ TERRACE_GUARDED_BY(mutex_);
  Status sync_failure_ TERRACE_GUARDED_BY(mutex_);
  std::string leader_ TERRACE_GUARDED_BY(mutex_);  // that has answered a heartbeat last
  std::optional<Nanos> leader_heard_at_ TERRACE_GUARDED_BY(mutex_);
  bool wants_sync_ TERRACE_GUARDED_BY(mutex_) = false;
  bool stopping_ TERRACE_GUARDED_BY(mutex_) = false;
  std::condition_variable_any woken_;
  std::thread thread_;  // from the first work on
};
}  // namespace terrace
