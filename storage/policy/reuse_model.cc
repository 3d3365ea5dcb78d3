#include "storage/policy/reuse_model.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <numbers>

namespace terrace {
namespace {

constexpr double kFirstEdge = 0.25;  // seconds
/// The powers of the fourth root of 2.
constexpr std::array kEdgesInOctave{1.0, 1.189207115002721, std::numbers::sqrt2, 1.681792830507429};
constexpr double kBinsPerOctave = kEdgesInOctave.size();
constexpr double kRatioMax = 1e18;        // beyond the last bin
constexpr uint32_t kRebuildAfter = 1024;  // observations; rebuilding takes less than a millisecond
constexpr double kForgetAt = 1 << 20;     // objects of a class at which all its counts are halved
// The largest valid count. Halving can leave a class with more intervals than objects.
constexpr double kCountMax = 1e15;
constexpr double kPooledWeight = 20;  // weight of all classes' common histogram, in objects
// The prior: a third of the objects are used again, with equal probability in each octave up to an
// hour.
constexpr double kPriorObjects = 20;
constexpr double kPriorShare = 1.0 / 3;
constexpr size_t kPriorBins = 56;
constexpr unsigned kOctavesPerGapClass = 3;

}  // namespace

void UseHistory::use_again(double gap_s) {
  if (uses < 0xFFFF) ++uses;
  last_gap =
      gap_s < 1 ? 0 : static_cast<uint8_t>(std::min<int>(std::ilogb(gap_s), kGapMax - 1) + 1);
}

double UseHistory::last_gap_s() const {
  return uses <= 1 ? -1 : 0.75 * std::exp2(last_gap);
}

GapHistogram::GapHistogram() {
  pooled_.objects = kPriorObjects;
  for (size_t bin = 0; bin < kPriorBins; ++bin) {
    pooled_.gaps[bin] = kPriorObjects * kPriorShare / kPriorBins;
  }
}

size_t GapHistogram::class_of(const UseHistory& history) {
  const auto octaves = static_cast<unsigned>(std::max<int>(history.uses - 1, 0));
  const size_t uses = std::min<size_t>(std::bit_width(octaves), kUseClasses - 1);
  const size_t gap = std::min<size_t>(history.last_gap / kOctavesPerGapClass, kGapClasses - 1);
  return gap * kUseClasses + uses;
}

size_t GapHistogram::bin_of(double gap_s) {
  if (gap_s < kFirstEdge) return 0;
  // Each use of each object comes here, and log2() would take most of its time.
  const double ratio = std::min(gap_s / kFirstEdge, kRatioMax);
  const auto whole = static_cast<uint64_t>(ratio);
  const size_t octave = static_cast<size_t>(std::bit_width(whole)) - 1;
  const double in_octave = ratio / static_cast<double>(std::bit_floor(whole));
  const auto below =
      std::ranges::count_if(kEdgesInOctave, [=](double e) { return e <= in_octave; });
  return std::min(octave * kEdgesInOctave.size() + static_cast<size_t>(below), kBins - 1);
}

void GapHistogram::first_use() {
  count(class_of({}));
}

void GapHistogram::used_again(const UseHistory& before, double gap_s) {
  const size_t bin = bin_of(gap_s);
  classes_[class_of(before)].gaps[bin] += 1;
  pooled_.gaps[bin] += 1;
  UseHistory after = before;
  after.use_again(gap_s);
  count(class_of(after));
}

void GapHistogram::count(size_t its_class) {
  for (Class* each : {&classes_[its_class], &pooled_}) {
    each->objects += 1;
    if (each->objects < kForgetAt) continue;
    each->objects /= 2;
    for (double& gaps : each->gaps) gaps /= 2;
  }
  if (stale_ < kRebuildAfter) ++stale_;
}

std::vector<double> GapHistogram::counts() const {
  std::vector<double> all;
  const auto add = [&all](const Class& each) {
    all.push_back(each.objects);
    all.insert(all.end(), each.gaps.begin(), each.gaps.end());
  };
  for (const Class& each : classes_) add(each);
  add(pooled_);
  return all;
}

bool GapHistogram::restore(std::span<const double> counts) {
  if (counts.size() != (kClasses + 1) * (1 + kBins)) return false;
  const bool possible =
      std::all_of(counts.begin(), counts.end(), [](double c) { return c >= 0 && c <= kCountMax; });
  const double objects = counts[kClasses * (1 + kBins)];
  if (!possible || objects < 1) return false;
  const auto take = [&counts](Class* into) {
    into->objects = counts[0];
    std::copy_n(counts.begin() + 1, kBins, into->gaps.begin());
    counts = counts.subspan(1 + kBins);
  };
  for (Class& each : classes_) take(&each);
  take(&pooled_);
  stale_ = kRebuildAfter;
  return true;
}

/// P(used again before the lower edge of bin b), for b from 0 to kBins.
std::vector<double> GapHistogram::cumulative(const Class& counts, const Class& pooled) const {
  std::vector<double> back(kBins + 1);
  const double objects = counts.objects + kPooledWeight;
  for (size_t bin = 0; bin < kBins; ++bin) {
    const double share = kPooledWeight * pooled.gaps[bin] / pooled.objects + counts.gaps[bin];
    back[bin + 1] = back[bin] + share / objects;
  }
  return back;
}

/// Few of the rates are asked for until the next time, so rate() computes them.
void GapHistogram::rebuild() const {
  stale_ = 0;
  for (size_t c = 0; c < kClasses; ++c) {
    back_[c] = cumulative(classes_[c], pooled_);
    rates_[c].fill(-1);
  }
}

double GapHistogram::best_rate(std::span<const double> back, size_t from) {
  static const std::array<double, kBins> edges = [] {  // lower edges of the bins
    std::array<double, kBins> made{};
    for (size_t bin = 1; bin < kBins; ++bin) {
      made[bin] = kFirstEdge * std::exp2(static_cast<double>(bin - 1) / kBinsPerOctave);
    }
    return made;
  }();
  double held = 0;  // expected time held
  double best = 0;
  for (size_t to = from; to + 1 < kBins; ++to) {
    const double away = std::max(0.0, 1 - (back[to] + back[to + 1]) / 2);
    held += away * (edges[to + 1] - edges[to]);
    best = std::max(best, (back[to + 1] - back[from]) / std::max(held, 1e-9));
  }
  return best;
}

double GapHistogram::rate(const UseHistory& history, double age_s) const {
  if (stale_ >= kRebuildAfter) rebuild();
  // Of objects without expected uses, the older one has the lower rate.
  const double least = 1e-9 / (1 + age_s);
  const size_t its_class = class_of(history), bin = bin_of(age_s);
  double& best = rates_[its_class][bin];
  if (best < 0) best = best_rate(back_[its_class], bin);
  return best + least;
}
}  // namespace terrace
