// All nodes elect one sweeper for the shared tier. This class makes the node a candidate, and runs
// the passes while it is elected. Thread-confined; the passes run on the threads of the tier.
//
// When the medium refuses an object of this node because it is full, the sweeper makes room at
// once. Only the refused nodes know that a quota is used up. So another node makes room itself if
// the medium still refuses its objects after a whole period.
//
// Nodes can write much more than the tier's capacity in one period. So a node that writes also
// evicts, as soon as the manifests show too many bytes.
#pragma once
#include <memory>
#include <optional>

#include "base/loop/loop.h"
#include "base/system/log.h"
#include "storage/catalog/store_parts.h"
#include "storage/shared/passes/shared_sweep_pass.h"
#include "storage/shared/shared_tier.h"

namespace terrace {

class SharedSweeper {
 public:
  explicit SharedSweeper(StoreParts& store);
  ~SharedSweeper();
  void start();
  void stop();

 private:
  struct Pass;
  void begin();
  void hurry(SweepNeed need);
  void evict();
  SweepOptions options() const;
  void claim();
  void pass(std::optional<SharedLease> lease);
  void go_on(const std::shared_ptr<Pass>& pass);
  void stepped(const std::shared_ptr<Pass>& pass, const Status& result);
  void ended(const Pass& pass);
  void wait();

  StoreParts& store_;
  Timer timer_;
  bool stopped_ = true;
  bool running_ = false;   // a pass, or an attempt to be elected
  bool refused_ = false;   // the medium was full for an object since the last pass began
  bool may_hurry_ = true;  // the last pass was no attempt in vain to make room
  bool waited_ = false;    // for another node's sweeper to make room
  bool repairs_ = false;   // a manifest was damaged since the last pass began
  bool evicting_ = false;  // a pass that only evicts runs, perhaps beside another one
  Nanos evicts_after_{0};
  LeaseSight seen_;
  /// Retained between the passes, and renewed by each. Null: this node is not elected.
  std::shared_ptr<SharedLease> lease_;
  FaultLog errors_log_;
  FaultLog elections_log_;  // a slow medium may end each election soon
};
}  // namespace terrace
