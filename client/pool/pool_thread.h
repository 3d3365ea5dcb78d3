// The thread on which loads and saves of blocks advance. Calls into a device's driver may take
// milliseconds, so they do not run on the client's loop.
#pragma once
#include <condition_variable>
#include <deque>
#include <functional>
#include <map>
#include <thread>
#include <unordered_map>

#include "base/clock.h"
#include "client/ops/op_observer.h"
#include "kernels/mutex.h"

namespace terrace {

class PoolThread final : private OpObserver {
 public:
  using Done = std::function<void(Completion)>;
  PoolThread() : thread_([this] { run(); }) {}
  /// Runs the tasks that were posted.
  ~PoolThread();

  /// Thread-safe. Tasks run in order.
  void post(std::function<void()> task);
  /// Runs `task` at this time of SystemClock, unless the thread has ended. Only on this thread.
  void post_at(Nanos time, std::function<void()> task) { timed_.emplace(time, std::move(task)); }
  /// Submits an operation of the client that the engine does not see. `submit` must put the given
  /// options into its own. `done` runs once, in a later task; if the client refuses the operation,
  /// with that status and no key codes. Returns the operation, or 0. Only on this thread.
  OpId request(const std::function<StatusOr<OpId>(const OpOptions&)>& submit, Done done);

 private:
  void completed(Completion completion) override;
  void run();

  Mutex mutex_;
  std::condition_variable_any changed_;
  std::deque<std::function<void()>> tasks_ TERRACE_GUARDED_BY(mutex_);
  bool stopping_ TERRACE_GUARDED_BY(mutex_) = false;
  std::unordered_map<uint64_t, Done> requests_;  // by user tag
  std::multimap<Nanos, std::function<void()>> timed_;
  uint64_t next_tag_ = 1;
  std::thread thread_;
};

}  // namespace terrace
