// The newest usable value of a file that a running program reads again. Thread-safe.
#pragma once
#include <mutex>
#include <optional>

#include "base/status.h"
#include "base/system/log.h"

namespace terrace {

template <class T>
class LastGood {
 public:
  /// Returns `fresh`. If that is an error and an earlier call had a value, logs a warning and
  /// returns that value.
  StatusOr<T> update(StatusOr<T> fresh) {
    const std::lock_guard lock(mutex_);
    if (fresh.ok()) {
      value_ = *fresh;
      refusals_.over();
    } else if (value_.has_value()) {
      refusals_.warning("event=file_refused kept=old error=\"{}\"", fresh.status().message());
      return *value_;
    }
    return fresh;
  }

 private:
  std::mutex mutex_;
  std::optional<T> value_;  // guarded by mutex_
  FaultLog refusals_{"file_read_again"};
};
}  // namespace terrace
