#include "storage/policy/learned/popularity_model.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <utility>

#include "base/system/prefetch.h"
#include "storage/policy/learned/gap_table.h"

namespace terrace {
namespace {
static_assert(GapTable::kClasses <= PopularityModel::kFirstClass);
constexpr std::array<uint32_t, 10> kLeastUses = {1, 2, 3, 4, 5, 6, 8, 11, 16, 32};  // of each class
constexpr double kSpanGapsMax = 4;                       // as many as the mean gap stands for
constexpr double kLeastSeconds = RatioCurve::knot_s(0);  // added to each age
/// A shorter wait is the same request, or its trace has no times. No rate follows from it.
constexpr double kWaitSecondsMin = 0.001;
constexpr double kFirstEcho = 0.03;   // echo(age) while its curve is 1
constexpr double kCurveMemory = 256;  // as in RatioCurve
constexpr double kFadingMemory = 32;
constexpr size_t kWaits = 8192;        // in the sample
constexpr size_t kCountsPerBlock = 2;  // waits that pass_time() counts, at least
constexpr size_t kCountsMax = 256;     // for one request

// Outlook::chance has the mean gap: its exponent, and the first two bits of its mantissa.
constexpr unsigned kGapShift = 50;
constexpr uint64_t kLeastGapBits = std::bit_cast<uint64_t>(kLeastSeconds);

uint8_t packed_gap(double gap_s) {
  const auto bits = std::bit_cast<uint64_t>(std::clamp(gap_s, 0.0, 1e9) + kLeastSeconds);
  return static_cast<uint8_t>((bits - kLeastGapBits) >> kGapShift);
}

double gap_of(Outlook outlook) {
  const uint64_t bits = kLeastGapBits + (uint64_t{outlook.chance} << kGapShift);
  return std::bit_cast<double>(bits) - kLeastSeconds;
}

size_t uses_class(Outlook outlook) {
  return outlook.gap_class - size_t{PopularityModel::kFirstClass};
}

/// The two terms at an age while all curves are 1, and their places on the curves.
struct FirstGuess {
  double echo = 0;        // in uses per second
  double popularity = 0;  // 0: the block was used once
  RatioCurve::Place age{0}, x{0};
};

FirstGuess first_guess(Outlook outlook, double age_s) {
  const double uses = kLeastUses[uses_class(outlook)];
  const double gaps = std::min(uses - 1, kSpanGapsMax);
  const double x_s = gaps * gap_of(outlook) + age_s;
  // A few uses in a short time are often chance.
  return {kFirstEcho / age_s, (1 - 1 / uses) * gaps / x_s, RatioCurve::Place(age_s),
          RatioCurve::Place(x_s)};
}
}  // namespace

PopularityModel::PopularityModel()
    : echo_(kCurveMemory),
      fading_(kFadingMemory),
      popularity_(kLeastUses.size(), RatioCurve(kCurveMemory)) {}

Outlook PopularityModel::outlook_of(uint32_t uses, double mean_gap_s) {
  const auto its_class = std::ranges::upper_bound(kLeastUses, uses) - kLeastUses.begin() - 1;
  return {.chance = packed_gap(mean_gap_s),
          .gap_class = static_cast<uint8_t>(kFirstClass + its_class)};
}

double PopularityModel::rate(Outlook outlook, double age_s) const {
  age_s = std::max(age_s, 0.0) + kLeastSeconds;
  const FirstGuess guess = first_guess(outlook, age_s);
  // While documents go out of use, the curve lags behind. So a fall counts twice.
  const double fading = fading_.at(guess.age);
  const double popularity = guess.popularity * popularity_[uses_class(outlook)].at(guess.x);
  return best_echo(age_s) + popularity * fading * std::min(fading, 1.0);
}

/// The highest value of the first term from this age on. A user reads an answer before the next
/// question, so the term can rise.
double PopularityModel::best_echo(double age_s) const {
  const RatioCurve::Place age(age_s);
  double best = echo_.at(age) / age_s;
  for (size_t knot = age.knot + 1; knot < RatioCurve::kKnots; ++knot) {
    best = std::max(best, echo_.at_knot(knot) / std::max(RatioCurve::knot_s(knot), age_s));
  }
  return kFirstEcho * best;
}

PopularityModel::Wait& PopularityModel::slot_of(uint64_t name) {
  waits_.resize(kWaits);
  return waits_[Prng(name).below(kWaits)];
}

void PopularityModel::will_end_wait(uint64_t name) {
  prefetch_line(&slot_of(name));
}

/// A wait yields its slot to its n-th rival with the chance 1 / (n + 1). So the sample has waits of
/// all lengths, and their ends do not decide which ones it has.
void PopularityModel::begin_wait(uint64_t name, Outlook outlook, double time_s) {
  ++begun_;
  Wait& wait = slot_of(name);
  if (wait.outlook.known() && random_.below(++wait.rivals + 1U) > 0) return;
  count(&wait, time_s);
  wait = {.name = name, .since_s = time_s, .outlook = outlook};
}

/// Each term learns the share of the use that it has predicted.
void PopularityModel::end_wait(uint64_t name, double time_s) {
  Wait& wait = slot_of(name);
  if (wait.name != name || !wait.outlook.known()) return;
  count(&wait, time_s);
  const Wait ended = std::exchange(wait, {});
  if (ended.counted_s < kWaitSecondsMin) return;
  const FirstGuess guess = first_guess(ended.outlook, ended.counted_s + kLeastSeconds);
  RatioCurve& popularity = popularity_[uses_class(ended.outlook)];
  const double own = guess.popularity * fading_.at(guess.age) * popularity.at(guess.x);
  const double share = own / (own + guess.echo * echo_.at(guess.age));
  echo_.add(guess.age, 1 - share, 0);
  fading_.add(guess.age, share, 0);
  popularity.add(guess.x, share, 0);
}

/// The model knows of a use at once, but of a wait only when it counts it. So the waits must not
/// lag by more than a small part of all that it has seen.
void PopularityModel::pass_time(size_t blocks, double time_s) {
  if (waits_.empty()) return;
  const size_t per_block = kCountsPerBlock + 16 * kWaits / (begun_ + kWaits / 4);
  for (size_t left = std::min(blocks * per_block, kCountsMax); left > 0; --left) {
    count(&waits_[next_wait_++ % kWaits], time_s);
  }
}

/// Tells the curves what was expected of the wait until `time_s`, in steps that triple its age.
void PopularityModel::count(Wait* wait, double time_s) {
  if (!wait->outlook.known()) return;
  const double end_s = time_s - wait->since_s + kLeastSeconds;
  RatioCurve& popularity = popularity_[uses_class(wait->outlook)];
  double to_s = wait->counted_s + kLeastSeconds;
  while (to_s < end_s) {
    const double from_s = std::exchange(to_s, std::min(3 * to_s, end_s));
    const FirstGuess guess = first_guess(wait->outlook, std::sqrt(from_s * to_s));
    echo_.add(guess.age, 0, guess.echo * (to_s - from_s));
    if (guess.popularity == 0) continue;
    const double expected = guess.popularity * (to_s - from_s);
    fading_.add(guess.age, 0, expected * popularity.at(guess.x));
    popularity.add(guess.x, 0, expected);
  }
  wait->counted_s = std::max(wait->counted_s, static_cast<float>(time_s - wait->since_s));
}
}  // namespace terrace
