// The limit of bytes written to NVMe per day, because devices wear out. The budget fills evenly
// over the day, and a low balance raises the price of NVMe space.
#pragma once
#include <cstdint>

#include "base/clock.h"

namespace terrace {

class WriteBudget {
 public:
  /// 0: no limit. The budget of an hour can be written at once, at least 64 MiB.
  WriteBudget(uint64_t bytes_per_day, Nanos now);
  bool limited() const { return rate_ > 0; }
  /// Counts bytes that were written, also without permission of the budget. The balance may become
  /// negative.
  void spend(uint64_t bytes, Nanos now);
  /// The balance as a share of the largest possible one: 0 to 1, or negative.
  double left(Nanos now) const;
  /// Whether a limited budget allows the write of an object that is worth the `price` of its space.
  /// Call it for each such object, because it learns their typical `value`.
  bool admits(double value, double price, Nanos now);
  /// Sets the balance to 0.
  void exhaust() { saved_ = 0; }

 private:
  double available(Nanos now) const;
  double rate_ = 0;   // bytes per second
  double burst_ = 0;  // largest possible balance
  double saved_ = 0;  // balance at since_
  Nanos since_{0};
  double typical_value_ = 0;  // moving average over the candidates
};

/// The price of NVMe space while `left` of the budget is left. Down to one half it is `price`.
/// Below that it rises by a growing multiple of `typical_value`, the value of a typical candidate,
/// so that fewer and better objects are written. Infinite when nothing is left.
double price_on_budget(double price, double typical_value, double left);
}  // namespace terrace
