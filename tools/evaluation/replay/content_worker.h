// Generates and checks content (content.h) on its own thread, so that this work does not delay the
// thread that sends requests to a node.
#pragma once
#include <condition_variable>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <mutex>
#include <span>
#include <thread>
#include <vector>

#include "base/status.h"
#include "base/system/handle.h"

namespace terrace {

class ContentWorker {
 public:
  enum class Work : uint8_t { fill, check };
  struct Job {
    Work work = Work::fill;
    uint64_t seed = 0;           // content_seed()
    std::span<std::byte> bytes;  // must exist until drain() returns the job
    uint64_t token = 0;          // returned with the job
    uint64_t differences = 0;    // the result of a check: number of wrong bytes
  };
  /// kResourceExhausted: the process has no descriptor left.
  static StatusOr<std::unique_ptr<ContentWorker>> create();
  /// Finishes the running job and drops the waiting ones.
  ~ContentWorker();

  /// Only from one thread. The queue has no limit of its own: the memory for `bytes` limits the
  /// jobs.
  void post(const Job& job);
  /// Takes the finished jobs.
  std::vector<Job> drain();
  /// Readable while finished jobs wait; drain() clears it.
  int event_fd() const { return event_.get(); }

 private:
  explicit ContentWorker(Fd event);
  void run();
  Fd event_;
  std::mutex mutex_;
  std::condition_variable changed_;
  std::deque<Job> waiting_;  // guarded by mutex_
  std::vector<Job> done_;    // guarded by mutex_
  bool stop_ = false;        // guarded by mutex_
  std::thread thread_;
};
}  // namespace terrace
