#include "storage/policy/guard/write_filter.h"

#include <algorithm>
#include <chrono>
#include <cmath>

namespace terrace {
namespace {
using Seconds = std::chrono::duration<double>;

/// Until then the rates are uncertain, and the policy has seen only short pauses.
constexpr Nanos kWarmUp = seconds(600);
/// The limit takes so long to rise to its maximum. A loss shows only after the prompt's stay in
/// DRAM and its user's pause. A quicker limit swings between its extremes, which loses more for
/// less.
constexpr Nanos kRise = std::chrono::hours(2);
constexpr double kRatedWritesPerDay = 1;  // of the weakest drives for servers
/// Of the highest limit. It bounds the share of the skipped prompts that are expected to return.
constexpr double kChancePerLossShare = 10;
constexpr double kPermille = 1000;
}  // namespace

void WriteFilter::add(const Request& request, Nanos now) {
  if (loss_permille_ == 0) return;
  if (!began_) began_ = now;
  computed_blocks_.add(request.computed_blocks, now);
  saved_share_.add(request.saved_share, now);
  const Seconds age = now - *began_;
  if (age < kWarmUp) return;

  const double loss_share = loss_permille_ / kPermille;
  // The sums have reached this share of their steady values.
  const double grown = 1 - std::exp(-age / kMemory);
  const double computed_in_rise = Seconds(kRise) / kMemory * computed_blocks_.at(now) / grown;
  const double full_balance = loss_share * computed_in_rise;
  balance_blocks_ += loss_share * request.computed_blocks - request.lost_blocks;
  // A loss may have another cause, and must not stop the filter for ever.
  balance_blocks_ = std::clamp(balance_blocks_, -full_balance, full_balance);

  const double memories_per_day = Seconds(std::chrono::days(1)) / kMemory;
  const double writes_per_day = memories_per_day * saved_share_.at(now) / grown;
  const bool acts = writes_per_day > kRatedWritesPerDay && balance_blocks_ > 0;
  const double highest = std::min(kChancePerLossShare * loss_share, kChanceMax);
  chance_min_ = acts ? highest * balance_blocks_ / full_balance : 0;
}
}  // namespace terrace
