// The client's loop thread, and the objects that live on it. Thread-safe.
#pragma once
#include <functional>
#include <future>
#include <thread>

#include "client/routing/routed_op.h"
#include "client/submit/client_tables.h"

namespace terrace {

/// Sleeps. Only for calls that may block.
void pause_caller(Nanos time);

/// No node answers. A refused token is not among these codes: an engine
/// that starts without its cache must still report it.
inline bool is_absent(StatusCode code) {
  return code == StatusCode::kUnavailable || code == StatusCode::kDeadlineExceeded;
}

class ClientLoop {
 public:
  /// `tables` outlives the loop.
  explicit ClientLoop(ClientTables* tables);
  /// Starts the thread and waits until a node answers. `copy`: as in RoutingContext.
  Status open(std::function<void(CopyJob)> copy);
  /// Returns when all operations have ended. One thread at a time.
  void close();
  /// Ends the thread. Call it after close() and before the destructor.
  void join();
  /// False in a forked child. The child must not use the loop or the threads.
  bool in_this_process() const;
  /// kFailedPrecondition in a forked child.
  Status check_process() const;
  /// The same, and after close().
  Status check_usable() const;

  /// Fails while the mailbox is full.
  Status post(Task task) { return loop_->post(std::move(task)); }
  void post_with_retry(Task task);
  // Only for posted tasks.
  Operations& operations() { return *operations_; }
  RoutedOps& routed() { return *routed_; }
  ClientTransports& transports() { return *transports_; }

 private:
  void run(std::function<void(CopyJob)> copy, std::promise<Status>* started);
  bool unregister_regions();
  void close_on_loop(std::promise<void>* closed);
  /// Saves the measured rates on a worker thread, and again after kSavePeriod.
  void keep_rates(Timer* again);
  Status save_rates() const;
  /// Runs `work` on the loop, and waits until it is done.
  void on_loop(const std::function<void()>& work);

  ClientTables& tables_;
  const pid_t pid_;
  std::atomic<bool> closed_{true};  // also before open()
  std::promise<void> released_;     // set when join() no longer uses the loop

  // The loop thread creates and destroys these objects. They are set from a successful open() until
  // join().
  Loop* loop_ = nullptr;
  Operations* operations_ = nullptr;
  RoutedOps* routed_ = nullptr;
  ClientTransports* transports_ = nullptr;
  std::thread thread_;
};
}  // namespace terrace
