// The latest failure of something that many requests use, for the health of a tier. Requests that
// succeed do not clear it, because others may still fail: a full file system can be read.
#pragma once
#include <utility>

#include "base/clock.h"
#include "base/status.h"

namespace terrace {

class RecentFailure {
 public:
  void add(Status why, Nanos now) {
    why_ = std::move(why);
    at_ = now;
  }
  /// OK, or the latest failure if it is not older than `age`.
  Status within(Nanos age, Nanos now) const { return now - at_ <= age ? why_ : ok_status(); }

 private:
  Status why_;
  Nanos at_{0};
};
}  // namespace terrace
