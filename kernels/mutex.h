// A mutex that Clang's -Wthread-safety can check. libstdc++ does not annotate its own.
#pragma once
#include <mutex>

#ifdef __clang__
#define TERRACE_LOCK_ATTRIBUTE(x) __attribute__((x))
#else
#define TERRACE_LOCK_ATTRIBUTE(x)
#endif
#define TERRACE_GUARDED_BY(mutex) TERRACE_LOCK_ATTRIBUTE(guarded_by(mutex))
#define TERRACE_REQUIRES(mutex) TERRACE_LOCK_ATTRIBUTE(requires_capability(mutex))

namespace terrace {

/// Wait on it with std::condition_variable_any.
class TERRACE_LOCK_ATTRIBUTE(capability("mutex")) Mutex {
 public:
  void lock() TERRACE_LOCK_ATTRIBUTE(acquire_capability()) { mutex_.lock(); }
  void unlock() TERRACE_LOCK_ATTRIBUTE(release_capability()) { mutex_.unlock(); }

 private:
  std::mutex mutex_;
};

class TERRACE_LOCK_ATTRIBUTE(scoped_lockable) MutexLock {
 public:
  explicit MutexLock(Mutex* mutex) TERRACE_LOCK_ATTRIBUTE(acquire_capability(mutex))
      : mutex_(mutex) {
    mutex_->lock();
  }
  ~MutexLock() TERRACE_LOCK_ATTRIBUTE(release_capability()) { mutex_->unlock(); }
  MutexLock(const MutexLock&) = delete;
  MutexLock& operator=(const MutexLock&) = delete;

 private:
  Mutex* const mutex_;
};
}  // namespace terrace
