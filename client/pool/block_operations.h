// The loads and saves of blocks that are in flight. Thread-safe.
#pragma once
#include <condition_variable>
#include <functional>
#include <set>

#include "client/ops/completions.h"
#include "kernels/mutex.h"

namespace terrace {

class BlockOperations {
 public:
  /// `completions` outlives this object.
  explicit BlockOperations(Completions* completions) : completions_(completions) {}
  Completions& completions() { return *completions_; }

  /// Errors: those of Completions::begin(), and kFailedPrecondition after close().
  StatusOr<OpId> begin(const BlockOptions& options) {
    const MutexLock lock(&mutex_);
    if (closed_) return error(StatusCode::kFailedPrecondition, "client is closed");
    TERRACE_ASSIGN_OR_RETURN(const OpId op, completions_->begin());
    if (options.meter != nullptr) completions_->keep_from_drain(op);
    live_.insert(op);
    return op;
  }
  void publish(Completion completion) {
    const MutexLock lock(&mutex_);
    live_.erase(completion.op);
    completions_->publish(std::move(completion));
    published_.notify_all();
  }
  /// Calls `cancel` for the operations in flight, and waits for their completions.
  void close(const std::function<void(OpId)>& cancel) {
    const MutexLock lock(&mutex_);
    closed_ = true;
    for (const OpId op : live_) cancel(op);
    while (!live_.empty()) published_.wait(mutex_);
  }

 private:
  Completions* const completions_;
  Mutex mutex_;
  std::condition_variable_any published_;
  std::set<OpId> live_ TERRACE_GUARDED_BY(mutex_);
  bool closed_ TERRACE_GUARDED_BY(mutex_) = false;
};
}  // namespace terrace
