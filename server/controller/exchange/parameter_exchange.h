// Takes the reports of nodes, merges those that arrive together into one version, stores it, and
// answers. One thread merges and stores; the callers wait for it.
#pragma once
#include <condition_variable>
#include <future>
#include <memory>
#include <mutex>
#include <string>
#include <thread>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "base/system/log.h"
#include "server/controller/exchange/node_table.h"
#include "server/controller/parameters/fleet_parameters.h"
#include "server/controller/stores/state_store.h"

namespace terrace {

class ParameterExchange {
 public:
  using Newest = std::shared_ptr<const FleetState>;
  struct Answer {
    Newest newest;  // null: see the others
    bool beginning_wanted = false;
    std::string leader;  // another controller; ask it
  };
  struct Overview {
    bool leads = false;
    Newest newest;  // null: nothing is loaded
    std::map<std::string, NodeRecord> nodes;
    uint64_t store_failures = 0;
    Status store;  // of the latest call of the store; an error if that call hangs
  };

  /// Makes at most one version in each `merge_period`, so that a large fleet does not fill the
  /// store. Checks the store when it was not called for `check_period`; 0: never. `store` and
  /// `clock` outlive the object.
  ParameterExchange(StateStore* store, const Clock* clock, Nanos merge_period,
                    Nanos check_period = Nanos(0));
  ~ParameterExchange();
  ParameterExchange(const ParameterExchange&) = delete;
  ParameterExchange& operator=(const ParameterExchange&) = delete;

  /// Thread-safe. Returns a version that has the node's changes and is stored. Blocks for at most
  /// `timeout`. Errors as FleetParameters::merge(), and kUnavailable: no controller leads, or the
  /// store does not answer.
  StatusOr<Answer> exchange(NodeReport report, Nanos timeout);
  /// Thread-safe. Takes the lead of a node, and returns that of all nodes (fleet_lead.h).
  double pool_lead(const std::string& node, double lead);
  /// Thread-safe.
  Overview overview() const;
  /// Callers that wait, and later ones, get kUnavailable. Waits for a running call of the store.
  void stop();

 private:
  struct Waiting {
    NodeReport report;
    std::promise<StatusOr<Answer>> answer;
  };
  using Waitings = std::vector<Waiting>;

  void run();
  void check_store();
  bool has_loaded(uint64_t term) const;
  void answer_all(Waitings waiting);
  /// Loads the parameters if this controller has just become the leader.
  Status take_over(uint64_t term);
  StatusOr<FleetState> load();
  /// Merges one report. Empty: it is part of `next`.
  std::optional<StatusOr<Answer>> merge_one(NodeReport report, FleetState* next);
  Status publish(FleetState next);
  void count(const std::string& node, const FleetParameters::Merged& merged);
  void note_store(const Status& status);

  StateStore* const store_;
  const Clock* const clock_;
  const Nanos merge_period_;
  const Nanos check_period_;

  // Of the merging thread.
  std::unique_ptr<FleetParameters> fleet_;
  uint64_t term_ = 0;      // for which `fleet_` was loaded
  bool in_doubt_ = false;  // a call failed, and the store may have a newer version or not
  Nanos stored_at_{0};
  FaultLog refusals_;
  FaultLog clips_;
  FaultLog store_faults_{"parameter_store_works"};

  mutable std::mutex mutex_;  // guards all below
  std::condition_variable changed_;
  bool stopping_ = false;
  Waitings waiting_;
  Newest newest_;             // null: nothing is loaded
  uint64_t newest_term_ = 0;  // in which it was the newest
  NodeTable nodes_;
  double fleet_lead_ = 0;
  Nanos fleet_lead_until_{0};
  uint64_t store_failures_ = 0;
  Status store_status_ = error(StatusCode::kUnavailable, "the store has not answered yet");
  Nanos store_answered_at_;
  std::thread thread_;
};
}  // namespace terrace
