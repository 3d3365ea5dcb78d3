// The fast paths that a client cannot take. None is silent: each is a warning in the log, a count
// in the statistics, and a line of `terrace doctor --hardware`. Thread-safe.
#pragma once
#include <algorithm>
#include <string>
#include <vector>

#include "base/system/log.h"
#include "kernels/mutex.h"

namespace terrace {

class Fallbacks {
 public:
  /// `text` names the cause, the cost and the cure. A text that is known already changes nothing.
  void add(const std::string& text) {
    const MutexLock lock(&mutex_);
    if (std::ranges::find(texts_, text) != texts_.end()) return;
    texts_.push_back(text);
    log_warning("event=device_fallback why=\"{}\"", text);
  }
  std::vector<std::string> all() const {
    const MutexLock lock(&mutex_);
    return texts_;
  }

 private:
  mutable Mutex mutex_;
  std::vector<std::string> texts_ TERRACE_GUARDED_BY(mutex_);
};
}  // namespace terrace
