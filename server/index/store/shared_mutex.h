// A lock for many readers that Clang's -Wthread-safety can check. A waiting writer goes first:
// under std::shared_mutex, searches that overlap would keep it out for ever.
#pragma once
#include <pthread.h>

#include "kernels/mutex.h"

#define TERRACE_REQUIRES_SHARED(mutex) TERRACE_LOCK_ATTRIBUTE(requires_shared_capability(mutex))

namespace terrace::vectors {

class TERRACE_LOCK_ATTRIBUTE(capability("mutex")) SharedMutex {
 public:
  SharedMutex() = default;
  SharedMutex(const SharedMutex&) = delete;
  SharedMutex& operator=(const SharedMutex&) = delete;

 private:
  friend class ReadLock;
  friend class WriteLock;
  pthread_rwlock_t lock_ = PTHREAD_RWLOCK_WRITER_NONRECURSIVE_INITIALIZER_NP;
};

class TERRACE_LOCK_ATTRIBUTE(scoped_lockable) ReadLock {
 public:
  explicit ReadLock(SharedMutex* mutex) TERRACE_LOCK_ATTRIBUTE(acquire_shared_capability(mutex))
      : lock_(&mutex->lock_) {
    ::pthread_rwlock_rdlock(lock_);
  }
  ~ReadLock() TERRACE_LOCK_ATTRIBUTE(release_capability()) { ::pthread_rwlock_unlock(lock_); }
  ReadLock(const ReadLock&) = delete;
  ReadLock& operator=(const ReadLock&) = delete;

 private:
  pthread_rwlock_t* const lock_;
};

class TERRACE_LOCK_ATTRIBUTE(scoped_lockable) WriteLock {
 public:
  explicit WriteLock(SharedMutex* mutex) TERRACE_LOCK_ATTRIBUTE(acquire_capability(mutex))
      : lock_(&mutex->lock_) {
    ::pthread_rwlock_wrlock(lock_);
  }
  ~WriteLock() TERRACE_LOCK_ATTRIBUTE(release_capability()) { ::pthread_rwlock_unlock(lock_); }
  WriteLock(const WriteLock&) = delete;
  WriteLock& operator=(const WriteLock&) = delete;

 private:
  pthread_rwlock_t* const lock_;
};
}  // namespace terrace::vectors
