#include "storage/policy/learned/gap_table.h"

#include <algorithm>
#include <bit>
#include <cmath>

#include "storage/policy/learned/request_features.h"
#include "storage/policy/learned/return_model.h"

namespace terrace {
namespace {
constexpr double kFirstGapSeconds = 0.25;
constexpr size_t kGapsPerOctave = 4;
/// The mantissas of 2^(1/4), 2^(2/4) and 2^(3/4).
constexpr std::array<uint64_t, kGapsPerOctave - 1> kParts = {0x306FE0A31B715, 0x6A09E667F3BCD,
                                                             0xAE89F995AD3AD};
constexpr double kSharedWeight = 20;  // in blocks, of the common histogram in each class
constexpr size_t kLikelyBins = 56;    // at first: as many gaps in each octave up to an hour
constexpr double kFirstWeight = 5;
constexpr uint32_t kOctavesPerClass = 2;
constexpr double kHalveAt = 1 << 24;  // blocks of a class at which its counts are halved
constexpr double kGapCountMax = 1e15;

const std::array<double, GapTable::kBins>& edges() {
  static const std::array<double, GapTable::kBins> all = [] {
    std::array<double, GapTable::kBins> made{};
    for (size_t bin = 1; bin < made.size(); ++bin) {
      made[bin] =
          kFirstGapSeconds * std::exp2(static_cast<double>(bin - 1) / double{kGapsPerOctave});
    }
    return made;
  }();
  return all;
}

/// The middle of a chance_class().
double chance_of(Outlook outlook) {
  const double share = (outlook.chance + 0.5) / GapTable::kChances;
  return 1 / (1 + std::exp(-(2 * share - 1) * ReturnModel::kLogitMax));
}
}  // namespace

GapTable::GapTable() : classes_(kClasses), rates_(kClasses * kChances * kBins) {
  for (size_t bin = 0; bin < kLikelyBins; ++bin) all_.gaps[bin] = kFirstWeight / kLikelyBins;
  all_.total = kFirstWeight;
  rebuild_all();
}

double GapTable::edge(size_t bin) {
  return edges()[bin];
}

/// As 1 + log2(gap_s / kFirstGapSeconds) x kGapsPerOctave, but without a logarithm.
size_t GapTable::bin_of(double gap_s) {
  if (!(gap_s >= kFirstGapSeconds)) return 0;
  constexpr unsigned kMantissaBits = 52;
  constexpr uint64_t kBias = 1023;
  constexpr uint64_t kMantissa = (uint64_t{1} << kMantissaBits) - 1;
  const auto bits = std::bit_cast<uint64_t>(gap_s / kFirstGapSeconds);  // 1 or more
  const uint64_t octave = (bits >> kMantissaBits) - kBias;
  const uint64_t part = bits & kMantissa;
  size_t bin = 1 + octave * kGapsPerOctave;
  for (const uint64_t edge : kParts) bin += part >= edge ? 1 : 0;
  return std::min(bin, kBins - 1);
}

uint8_t GapTable::chance_class(double logit) {
  const double share = (logit + ReturnModel::kLogitMax) / (2 * ReturnModel::kLogitMax);
  return static_cast<uint8_t>(std::clamp<double>(share * kChances, 0, kChances - 1));
}

uint8_t GapTable::class_of(double gap_s, uint32_t category) {
  const uint32_t octave = gap_bucket(gap_s, (kGapClasses - 1) * kOctavesPerClass);
  const uint32_t gap = gap_s < 0 ? 0 : 1 + octave / kOctavesPerClass;
  return static_cast<uint8_t>(gap + kGapClasses * std::min<uint32_t>(category, kCategories - 1));
}

void GapTable::add(uint8_t its_class, double gap_s, double blocks) {
  const size_t bin = bin_of(gap_s);
  for (Class* its : {&classes_[its_class], &all_}) {
    its->gaps[bin] += blocks;
    its->total += blocks;
    its->changed = true;
    if (its->total < kHalveAt) continue;
    its->total /= 2;
    for (double& gaps : its->gaps) gaps /= 2;
  }
}

double GapTable::share_before(uint8_t its_class, double age_s) const {
  return classes_[its_class].before[bin_of(age_s)];
}

double GapTable::chance_after(Outlook outlook, double age_s) const {
  const double chance = chance_of(outlook);
  const double used = chance * share_before(outlook.gap_class, age_s);
  return std::max(chance - used, 0.0) / (1 - used);
}

void GapTable::rebuild_next() {
  for (size_t tried = 0; tried < kClasses; ++tried) {
    const size_t its_class = next_class_;
    next_class_ = (next_class_ + 1) % kClasses;
    if (classes_[its_class].changed) return rebuild_class(its_class);
  }
}

void GapTable::rebuild_all() {
  for (size_t its_class = 0; its_class < kClasses; ++its_class) rebuild_class(its_class);
}

void GapTable::rebuild_class(size_t its_class) {
  Class& its = classes_[its_class];
  its.changed = false;
  its.rated.reset();
  const double total = its.total + kSharedWeight;
  for (size_t bin = 0; bin < kBins; ++bin) {
    const double blocks = its.gaps[bin] + kSharedWeight * all_.gaps[bin] / all_.total;
    its.before[bin + 1] = its.before[bin] + blocks / total;
  }
}

/// The best rate from an age on is the steepest line from that point of the curve (expected time
/// held, P(used)) to a later one. All these lines are sides of upper hulls, so one pass finds them.
void GapTable::rebuild_rates(Outlook outlook) const {
  const Class& its = classes_[outlook.gap_class];
  its.rated.set(outlook.chance);
  const double chance = chance_of(outlook);
  float* const rates = rates_of(outlook);
  Gaps used{};
  Gaps held{};
  for (size_t bin = 1; bin < kBins; ++bin) {
    used[bin] = chance * its.before[bin];
    const double away = 1 - (used[bin] + used[bin - 1]) / 2;
    held[bin] = held[bin - 1] + away * (edge(bin) - edge(bin - 1));
  }
  const auto slope = [&](size_t from, size_t to) {
    return (used[to] - used[from]) / std::max(held[to] - held[from], 1e-9);
  };
  std::array<size_t, kBins> hull{};
  size_t corners = 0;
  hull[corners++] = kBins - 1;
  rates[kBins - 1] = 0;
  for (size_t bin = kBins - 1; bin-- > 0;) {
    while (corners > 1 && slope(bin, hull[corners - 2]) >= slope(bin, hull[corners - 1])) --corners;
    rates[bin] = static_cast<float>(slope(bin, hull[corners - 1]));
    hull[corners++] = bin;
  }
}

std::vector<double> GapTable::counts() const {
  std::vector<double> counts(all_.gaps.begin(), all_.gaps.end());
  for (const Class& its : classes_) {
    counts.insert(counts.end(), its.gaps.begin(), its.gaps.end());
  }
  return counts;
}

bool GapTable::adopt(const std::vector<double>& counts) {
  if (counts.size() != (1 + kClasses) * kBins) return false;
  const auto valid = [](double count) { return count >= 0 && count <= kGapCountMax; };
  if (!std::all_of(counts.begin(), counts.end(), valid)) return false;
  const auto first = counts.begin();
  if (std::all_of(first, first + kBins, [](double count) { return count == 0; })) return false;
  for (size_t c = 0; c <= kClasses; ++c) {
    Class& its = c == 0 ? all_ : classes_[c - 1];
    its.total = 0;
    for (size_t bin = 0; bin < kBins; ++bin) {
      its.gaps[bin] = counts[c * kBins + bin];
      its.total += its.gaps[bin];
    }
    its.changed = true;
  }
  rebuild_all();
  return true;
}
}  // namespace terrace
