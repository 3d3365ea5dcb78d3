// Keeps a node in its cluster. The loop makes a heartbeat every second, so a node whose loop hangs
// becomes suspect. A thread of the link sends it, so requests never wait for the controller. The
// link keeps the last cluster view, also over a restart.
#pragma once
#include <condition_variable>
#include <memory>
#include <optional>
#include <string>
#include <thread>

#include "base/loop/counter.h"
#include "base/loop/loop.h"
#include "base/system/log.h"
#include "base/system/prng.h"
#include "cluster/cluster_view.h"
#include "kernels/mutex.h"
#include "server/node/cluster/checked_file.h"
#include "server/node/config/config.h"

namespace terrace {

class NodePurges;
class NodeTenants;
class PromptAdvisor;
class RemoteController;
namespace proto {
class HeartbeatRequest;
}

/// Any thread may read these.
struct HeartbeatMetrics {
  Counter epoch;  // 0: the node has no view
  Counter failures;
  Counter silent;  // 1 while the latest heartbeat has failed
};

class HeartbeatLink {
 public:
  /// Reads the view of the previous run. All arguments outlive the link. Loop thread only, like all
  /// functions that do not say otherwise. `on_drain` runs when the node learns that it drains.
  HeartbeatLink(const NodeConfig& config, Loop* loop, PromptAdvisor* advisor, NodePurges* purges,
                NodeTenants* tenants, Task on_drain);
  ~HeartbeatLink();
  /// Sends heartbeats from the next turn of the loop on.
  /// `has_index`: the index service answers on the control port.
  void start(uint16_t control_port, uint64_t boot_id, bool has_index);

  /// Null: the node has none. Thread-safe.
  std::shared_ptr<const ClusterView> view() const;
  const HeartbeatMetrics& metrics() const { return metrics_; }

 private:
  void beat();
  void run();
  /// Null: the link stops.
  std::unique_ptr<proto::HeartbeatRequest> next_heartbeat();
  Status send(proto::HeartbeatRequest* heartbeat);
  Status adopt(const std::string& encoded_view);
  void note(const Status& status);
  void save_view();

  const NodeConfig& config_;
  Loop* const loop_;
  PromptAdvisor* const advisor_;
  NodePurges* const purges_;
  NodeTenants* const tenants_;
  const Task on_drain_;
  const std::unique_ptr<RemoteController> controller_;
  HeartbeatMetrics metrics_;

  // Of the loop's thread.
  ClusterMember member_;
  uint64_t boot_id_ = 0;
  Prng random_{0};
  Timer timer_{[this] { beat(); }};

  // Of the link's thread.
  std::optional<StatusCode> reported_;  // by the latest line of the log
  std::string unsaved_view_;            // encoded; empty: none
  CheckedFileSaver file_;
  FaultLog tenant_faults_{"tenants_synced"};

  mutable Mutex mutex_;
  std::shared_ptr<const ClusterView> view_ TERRACE_GUARDED_BY(mutex_);
  std::unique_ptr<proto::HeartbeatRequest> waiting_ TERRACE_GUARDED_BY(mutex_);
  bool stopping_ TERRACE_GUARDED_BY(mutex_) = false;
  std::condition_variable_any woken_;
  std::thread thread_;
};
}  // namespace terrace
