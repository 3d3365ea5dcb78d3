// Brings purges to the node's store: those of commands, of the controller and of the earlier run.
// A thread of its own saves them in the data directory and exchanges them with the controller.
// Loop thread only, except where a comment says otherwise.
#pragma once
#include <atomic>
#include <condition_variable>
#include <memory>
#include <optional>
#include <string>
#include <thread>

#include "base/loop/loop.h"
#include "base/purge/purge_log.h"
#include "base/system/log.h"
#include "kernels/mutex.h"
#include "server/node/config/config.h"

namespace terrace {

class Purger;
class RemoteController;
namespace proto {
class PurgeReply;
}

class NodePurges {
 public:
  /// All arguments outlive the object.
  NodePurges(const NodeConfig& config, Loop* loop, Purger* purger);
  /// Saves what has changed. Blocks.
  ~NodePurges();

  /// Before the node serves: erases what the saved purges and those of the controller select.
  /// Blocks, also for a second for each controller that does not answer.
  void recover();
  void learn(const PurgeLog& news);
  /// Fills in the purges of the tenant, or the progress of `watched` if there is one.
  void report(const std::string& tenant, const std::optional<Purge>& watched,
              proto::PurgeReply* reply);
  /// For heartbeats: the digest of the purges whose objects the node has erased.
  uint64_t carried_out();
  /// The controller has answered a heartbeat. `differ`: it has other purges. Any thread.
  void note_heartbeat(bool differ);
  /// False after a start without saved purges, until the controller answers. The node then cannot
  /// tell whether a purge forbids a copy.
  bool informed() const { return informed_.load(std::memory_order_relaxed); }

 private:
  /// The purges of the store at one moment.
  struct Snapshot {
    PurgeLog log;
    std::string rules;  // encoded
  };
  using SharedSnapshot = std::shared_ptr<const Snapshot>;
  /// What the controller said last.
  struct Synced {
    PurgeLog log;
    std::string holders;  // an encoded view
  };

  void publish();
  void poll();
  // Of the thread.
  void run();
  void save(const SharedSnapshot& snapshot);
  void pass_on(const PurgeLog& own);
  StatusOr<Synced> sync(const PurgeLog& own, Nanos timeout);

  const std::string directory_;
  Loop* const loop_;
  Purger* const purger_;
  const std::unique_ptr<RemoteController> controller_;  // null: the node joins no cluster
  /// Expires with this object, for the work that the thread has posted.
  const std::shared_ptr<bool> alive_ = std::make_shared<bool>();
  std::atomic<bool> informed_{false};
  FaultLog sync_faults_{"purges_synced"};
  uint64_t published_changes_ = 0;
  uint64_t digest_ = 0;  // of the published log
  uint64_t carried_out_ = 0;
  Timer timer_{[this] { poll(); }};

  Mutex mutex_;
  SharedSnapshot newest_ TERRACE_GUARDED_BY(mutex_) = std::make_shared<Snapshot>();
  SharedSnapshot saved_ TERRACE_GUARDED_BY(mutex_) = newest_;
  Status save_failure_ TERRACE_GUARDED_BY(mutex_);
  bool wants_sync_ TERRACE_GUARDED_BY(mutex_) = false;
  Synced synced_ TERRACE_GUARDED_BY(mutex_);
  Status sync_failure_ TERRACE_GUARDED_BY(mutex_);
  bool stopping_ TERRACE_GUARDED_BY(mutex_) = false;
  std::condition_variable_any woken_;
  std::thread thread_;  // from the first work on
};
}  // namespace terrace
