#include "storage/policy/write_filter.h"

#include <algorithm>
#include <chrono>
#include <cmath>

namespace terrace {
namespace {
using Seconds = std::chrono::duration<double>;

/// Until then the rates are uncertain, and the policy has seen only short pauses.
constexpr Nanos kWarmUp = seconds(600);
/// In full balances. A loss may have another cause, and must not stop the filter for ever.
constexpr double kDebtMax = 4;
constexpr double kRatedWritesPerDay = 1;  // of the weakest drives for servers
/// When all prompts suddenly return, the node loses so many times its share for one pause.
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
  // Losses show only after a pause, so the limit takes kMemory to rise to its maximum.
  const double full_balance = loss_share * computed_blocks_.at(now) / grown;
  balance_blocks_ += loss_share * request.computed_blocks - request.lost_blocks;
  balance_blocks_ = std::clamp(balance_blocks_, -kDebtMax * full_balance, full_balance);

  const double memories_per_day = Seconds(std::chrono::days(1)) / kMemory;
  const double writes_per_day = memories_per_day * saved_share_.at(now) / grown;
  const bool acts = writes_per_day > kRatedWritesPerDay && balance_blocks_ > 0;
  const double highest = std::min(kChancePerLossShare * loss_share, kChanceMax);
  chance_min_ = acts ? highest * balance_blocks_ / full_balance : 0;
}
}  // namespace terrace
