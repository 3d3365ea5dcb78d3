// Runs blocking calls to the shared medium on a few threads, with priorities, limits and deadlines.
// Thread-confined.
//
// A call that hangs cannot be interrupted. So when a call exceeds its deadline, it ends for its
// caller, but its thread and its memory stay in use until it returns. Such a call also fences the
// tier: other calls are refused at once, until a probe succeeds. So the number of hanging calls
// never exceeds the number of threads. If `work` returns kDeadlineExceeded, the medium itself has
// found that its server does not answer, and the tier is fenced too.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <list>
#include <memory>
#include <vector>

#include "base/loop/loop.h"
#include "base/loop/recent_failure.h"
#include "base/loop/workers.h"
#include "base/system/log.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_metrics.h"

namespace terrace {

/// `foreground`: loads and puts that a client waits for. They start before the background calls:
/// listing, demotion and sweeping.
enum class SharedPriority : uint8_t { foreground = 0, background = 1 };

struct SharedCall {
  SharedPriority priority = SharedPriority::foreground;
  uint64_t bytes = 0;  // size of the transfer; extends the deadline, see kBytesPerSecondMin
  /// Runs on another thread. It may use only what it owns itself or `holds` owns.
  std::function<Status()> work;
  /// Owns the memory that `work` uses. Released on the loop when `work` has returned, which after a
  /// deadline is later than `then`.
  std::vector<std::shared_ptr<void>> holds;
  /// Called once, on a later turn of the loop, with the result of `work`, kDeadlineExceeded, or
  /// kUnavailable if the tier was fenced before `work` began. After kDeadlineExceeded `work` may
  /// still run, so do not read what it writes.
  std::function<void(Status)> then;
};

class SharedCalls {
 public:
  static constexpr uint64_t kBytesPerSecondMin = uint64_t{16} << 20;
  static constexpr size_t kForegroundMax = 1024;  // waiting calls, by priority
  static constexpr size_t kBackgroundMax = 64;
  struct Options {
    uint32_t threads = 4;
    Nanos timeout = seconds(5);
    Nanos probe_period = seconds(1);
  };
  SharedCalls(std::shared_ptr<SharedMedium> medium, Loop* loop, const Options& options,
              SharedMetrics* metrics);
  ~SharedCalls();

  /// Refused: kUnavailable (the tier is fenced), kResourceExhausted (too many calls wait).
  Status start(SharedCall call);
  /// Stops the probes, so a fenced tier stays fenced. Calls that were started still end.
  void stop() { stopping_ = true; }
  bool fenced() const { return fenced_; }
  bool has_room(SharedPriority priority) const;
  /// True if every `then` has been called. Late calls may still run.
  bool idle() const { return open_ == 0; }
  /// The latest answer that means that the medium itself fails, not that a name is missing or
  /// taken.
  const RecentFailure& failure() const { return failure_; }
  /// Number of calls that exceeded their deadline and still use a thread and memory.
  size_t hanging() const { return hanging_; }

 private:
  struct Running;
  using List = std::list<std::shared_ptr<Running>>;
  void pump();
  void run(std::shared_ptr<Running> running);
  void returned(const std::shared_ptr<Running>& running);
  /// Reports the result to the caller.
  void end(Running* running, Status result);
  void expire();
  void fence(const Status& why);
  void probe();
  void arm();
  void update_gauges();

  const std::shared_ptr<SharedMedium> medium_;
  Loop* const loop_;
  const Options options_;
  SharedMetrics* const metrics_;
  std::deque<std::shared_ptr<Running>> waiting_[2];  // by SharedPriority
  List running_;                                     // calls on a thread, including late ones
  uint32_t background_running_ = 0;
  size_t open_ = 0;  // calls that have not ended for their callers
  size_t hanging_ = 0;
  bool fenced_ = false;
  bool probing_ = false;
  bool stopping_ = false;
  Nanos next_probe_{0};
  Timer expiry_;
  RecentFailure failure_;
  FaultLog hangs_log_{"shared_tier_back"};
  Workers workers_;
};
}  // namespace terrace
