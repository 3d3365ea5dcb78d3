#include "server/controller/stores/election.h"

#include <algorithm>

namespace terrace {
namespace {
constexpr Nanos kRetryPause = seconds(1);
constexpr int kAsksPerLease = 5;
constexpr int kExtensionsPerLease = 3;
constexpr Nanos kCallTimeoutMax = seconds(5);  // a controller that stops waits for its call
}  // namespace

Nanos Election::call_timeout(Nanos lease, size_t servers) {
  const Nanos left = lease - lease / kExtensionsPerLease;  // when an extension begins
  // A single server gets a second call.
  return std::min(left / std::max<int64_t>(static_cast<int64_t>(servers), 2), kCallTimeoutMax);
}

Election::Step Election::next(Nanos now) const {
  // If its lease is about to expire, but the key is still there, no other controller has led.
  if (revision_ != 0) return Step::keep;
  if (!free_) return Step::ask;
  return lease_id_ == 0 || now >= lease_until_ ? Step::lease : Step::stand;
}

Nanos Election::pause() const {
  return pause_;
}

void Election::key_exists() {
  revision_ = 0;
  free_ = false;
  pause_ = std::min(kRetryPause, lease_ / kAsksPerLease);
}

void Election::key_is_free() {
  revision_ = 0;
  free_ = true;
  pause_ = Nanos(0);
}

void Election::has_lease(int64_t id, Nanos asked_at) {
  lease_id_ = id;
  lease_until_ = asked_at + lease_;
  pause_ = revision_ == 0 ? Nanos(0) : lease_ / kExtensionsPerLease;
}

void Election::lease_expired() {
  lease_id_ = 0;
  lease_until_ = Nanos(0);
  revision_ = 0;
  free_ = false;
  pause_ = Nanos(0);
}

void Election::won(int64_t revision) {
  revision_ = revision;
  free_ = false;
  pause_ = lease_ / kExtensionsPerLease;
}

void Election::failed() {
  pause_ = std::min(kRetryPause, lease_ / kAsksPerLease);
}
}  // namespace terrace
