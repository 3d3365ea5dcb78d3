// A thread that repeats one piece of work.
#pragma once
#include <condition_variable>
#include <functional>
#include <thread>
#include <utility>

#include "base/clock.h"
#include "base/system/thread_name.h"
#include "kernels/mutex.h"

namespace terrace::vectors {

/// Thread-safe. `step` returns whether it did something. It then runs again at once; otherwise
/// after wake(), or after a second.
class Chore {
 public:
  Chore(ThreadName name, std::function<bool()> step)
      : step_(std::move(step)), thread_([this, name] { run(name); }) {}
  /// Waits for the step that is running.
  ~Chore() {
    {
      const MutexLock lock(&mutex_);
      stopping_ = true;
    }
    changed_.notify_all();
    thread_.join();
  }

  void wake() {
    const MutexLock lock(&mutex_);
    if (asked_++ == served_) changed_.notify_all();
  }
  /// Returns when a step that began after this call has found nothing to do.
  void finish() {
    const MutexLock lock(&mutex_);
    const uint64_t mine = ++asked_;
    changed_.notify_all();
    while (served_ < mine) changed_.wait(mutex_);
  }

 private:
  void run(ThreadName name) {
    name_this_thread(name);
    const MutexLock lock(&mutex_);
    while (!stopping_) {
      const uint64_t asked = asked_;
      mutex_.unlock();
      const bool worked = step_();
      mutex_.lock();
      if (worked) continue;
      served_ = asked;
      changed_.notify_all();
      if (asked_ == served_ && !stopping_) changed_.wait_for(mutex_, seconds(1));
    }
  }

  const std::function<bool()> step_;
  Mutex mutex_;
  std::condition_variable_any changed_;
  uint64_t asked_ TERRACE_GUARDED_BY(mutex_) = 0;
  uint64_t served_ TERRACE_GUARDED_BY(mutex_) = 0;
  bool stopping_ TERRACE_GUARDED_BY(mutex_) = false;
  std::thread thread_;
};
}  // namespace terrace::vectors
