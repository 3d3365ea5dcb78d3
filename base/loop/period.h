// The times of periodic timers. Pure functions.
#pragma once
#include "base/clock.h"

namespace terrace {

/// The first multiple of `period` after `now`. Timers whose periods divide each other then fire in
/// the same turn, and wake their loop only once.
constexpr Nanos next_period_start(Nanos now, Nanos period) {
  return (now / period + 1) * period;
}
}  // namespace terrace
