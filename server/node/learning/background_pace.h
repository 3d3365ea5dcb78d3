// How long background work of a loop pauses between its steps, so that requests do not wait for it.
// No I/O, no clock.
#pragma once
#include "base/clock.h"

namespace terrace {

/// The share of its time that a loop may spend on background work. `busy`: the share in which it
/// worked at all, lately. A busy loop has time for half a percent.
constexpr double background_share(double busy) {
  constexpr double kLeast = 0.005;
  constexpr double kMost = 0.2;
  const double idle = busy < 1 ? 1 - busy : 0;
  const double share = idle * idle;  // requests come in bursts, also to a loop that is half idle
  return share < kLeast ? kLeast : share > kMost ? kMost : share;
}

/// The pause after a step that took `worked`.
constexpr Nanos background_pause(Nanos worked, double busy) {
  const double share = background_share(busy);
  return Nanos(static_cast<int64_t>(static_cast<double>(worked.count()) * (1 - share) / share));
}

/// Tells whether clients look up keys about as fast as a loop can answer. Such clients wait for
/// each answer, so the loop looks half idle although any other work delays them. Thread-confined.
class LookupRate {
 public:
  void add(size_t keys, Nanos now) {
    if (now >= period_end_) {
      period_end_ = now + kPeriod;
      keys_ = 0;
    }
    keys_ += keys;
    if (keys_ >= kHighKeys) high_until_ = period_end_ + kPeriod;
  }
  bool high(Nanos now) const { return now < high_until_; }

 private:
  static constexpr Nanos kPeriod = milliseconds(100);
  static constexpr size_t kHighKeys = 50'000;  // in a period
  size_t keys_ = 0;
  Nanos period_end_{0};
  Nanos high_until_{0};
};
}  // namespace terrace
