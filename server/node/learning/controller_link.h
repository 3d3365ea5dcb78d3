// Exchanges what the node's eviction policy learns with the controller of the fleet, on a thread of
// its own. Requests of clients never wait for it. While no controller answers, the node goes on
// with what it has, and reports all of it later.
#pragma once
#include <condition_variable>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <thread>

#include "base/loop/counter.h"
#include "base/loop/loop.h"
#include "base/system/prng.h"
#include "server/controller/parameters/fleet_state.h"
#include "server/node/learning/fleet_controller.h"
#include "storage/policy/learned/learned_parameters.h"

namespace terrace {

/// The link's thread writes these.
struct ControllerLinkMetrics {
  Counter exchanges;  // that succeeded
  Counter failures;
  Counter silent;   // 1 while no controller answers
  Counter version;  // of the fleet's parameters that the node uses; 0: none
};

/// The learner of the node. Both run on the loop.
struct NodeLearner {
  std::function<std::optional<LearnedParameters>()> learned;  // nullopt: the policy does not learn
  std::function<bool(const LearnedParameters&)> adopt;
  // As in ChunkStore.
  std::function<double()> lead = [] { return 0.0; };
  std::function<void(double)> set_fleet_lead = [](double) {};
};

class ControllerLink {
 public:
  struct Options {
    std::string node_id;
    Nanos period{0};
    std::string data_directory;  // empty: a restart forgets which version the node uses
  };
  /// All functions and the destructor belong to the loop's thread. `loop` outlives the link.
  ControllerLink(Options options, std::unique_ptr<FleetController> controller, NodeLearner learner,
                 Loop* loop);
  ~ControllerLink();
  const ControllerLinkMetrics& metrics() const { return metrics_; }
  grpc::Service* service() const { return controller_->service(); }

 private:
  struct Shared;  // with tasks on the loop, which may run after the link has ended

  void run();
  /// False: the link stops.
  bool wait(Nanos time);
  template <class Work>
  auto on_loop(Work work) -> std::optional<std::invoke_result_t<Work, const NodeLearner&>>;
  /// Empty: the eviction policy does not learn, or the link stops.
  std::optional<Status> exchange();
  Status exchange(const LearnedParameters& learned);
  Status adopt(const FleetState& fleet, const LearnedParameters& sent);
  void note(const Status& status);
  void load_beginning();
  void save_beginning() const;

  const Options options_;
  const std::unique_ptr<FleetController> controller_;
  Loop* const loop_;
  const std::shared_ptr<Shared> shared_;
  ControllerLinkMetrics metrics_;
  FleetState beginning_;  // the version that the node uses, and has learned from since
  bool unused_ = false;   // the eviction policy does not learn
  StatusCode reported_ = StatusCode::kUnknown;  // by the latest line of the log
  Prng random_;
  std::thread thread_;
};
}  // namespace terrace
