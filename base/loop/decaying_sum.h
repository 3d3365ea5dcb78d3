// A sum in which older amounts count less. No clock. Value.
#pragma once
#include <algorithm>
#include <chrono>
#include <cmath>

#include "base/clock.h"

namespace terrace {

class DecayingSum {
 public:
  /// In the time `memory`, an amount falls to 1/e.
  explicit DecayingSum(Nanos memory) : memory_(memory) {}

  void add(double amount, Nanos now) {
    sum_ = at(now) + amount;
    added_at_ = now;
  }
  /// A sum with a limit falls below a threshold in a bounded time.
  void add_up_to(double limit, double amount, Nanos now) {
    add(std::min(amount, limit - at(now)), now);
  }
  double at(Nanos now) const {
    if (now <= added_at_) return sum_;
    return sum_ * std::exp(std::chrono::duration<double>(added_at_ - now) / memory_);
  }

 private:
  Nanos memory_;
  Nanos added_at_{0};
  double sum_ = 0;
};
}  // namespace terrace
