// Runs the passes with which administrators verify the shared tier: limits their rate, and
// quarantines damaged copies. Thread-confined; the reads run on the threads of the tier, one call
// at a time, after everything that clients wait for.
#pragma once
#include <cstdint>
#include <memory>
#include <vector>

#include "base/loop/loop.h"
#include "storage/catalog/store_parts.h"
#include "storage/shared/passes/shared_verify.h"
#include "storage/types/admin_jobs.h"

namespace terrace {

class SharedVerifier {
 public:
  explicit SharedVerifier(StoreParts& store);
  ~SharedVerifier();
  /// Starts a pass, which ends with pass->over. No other pass may be running. The pass also ends if
  /// the tier is fenced or a call is late, because the thread of that call may still use it.
  void run(std::shared_ptr<VerifyPass> pass);
  /// Ends a running pass, and starts no new ones. Running calls still end.
  void stop();
  bool running() const { return pass_ != nullptr; }

 private:
  void tick();
  void start_step();
  void stepped(const std::shared_ptr<SharedVerify>& verify, const Status& result);
  void set_aside();
  void was_set_aside(const Status& result);
  void end(Status result);
  void let_go(std::shared_ptr<SharedVerify> verify);
  void close_left();
  void arm(Nanos pause);

  StoreParts& store_;
  Timer timer_;
  bool stopped_ = false;
  std::shared_ptr<VerifyPass> pass_;      // null: no pass runs
  std::shared_ptr<SharedVerify> verify_;  // reader of the pass; ended passes had others
  bool reading_ = false;                  // a call of the reader runs
  Nanos pause_{0};                        // after the last step, to stay within the rate
  SharedVerify::Step damage_;             // being moved to the quarantine
  int tries_ = 0;                         // attempts to move it
  uint64_t unmoved_ = 0;                  // damaged copies that could not be moved
  Status unmoved_why_;
  std::vector<std::shared_ptr<SharedVerify>> left_;  // readers of ended passes with an open copy
};
}  // namespace terrace
