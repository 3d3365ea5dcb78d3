#include "tools/evaluation/bench/plan/plan_figures.h"

#include <algorithm>
#include <cmath>

#include "client/plan/prefill_time.h"

namespace terrace {
namespace {

constexpr double kSlowerMedianMax = 1.03;
constexpr double kSlowerWorstMax = 1.10;  // at the 99th percentile, and after a disturbance
constexpr double kSplitGainMin = 1.5;
constexpr double kInputGainMin = 1.3;
constexpr double kOverlapMax = 1.10;
constexpr double kEvenMax = 1.25;  // "equally long": load and computation differ by less

double percentile(std::vector<double> values, double share) {
  if (values.empty()) return kNotMeasured;
  std::sort(values.begin(), values.end());
  const double rank = std::ceil(share * static_cast<double>(values.size()));
  return values[static_cast<size_t>(std::max(rank, 1.0)) - 1];
}

std::vector<double> relative_times(std::span<const PlanCase> cases, PrefillWay way) {
  std::vector<double> all;
  for (const PlanCase& one : cases) {
    const std::vector<double> its = one.relative(way);
    all.insert(all.end(), its.begin(), its.end());
  }
  return all;
}

/// How much sooner than with the better of loading and computing alone, where both take equally
/// long and all but the last tokens are stored.
double split_gain(std::span<const PlanCase> cases) {
  double best = kNotMeasured;
  for (const PlanCase& one : cases) {
    const double load = one.seconds(PrefillWay::load_all);
    const double compute = one.seconds(PrefillWay::compute_all);
    if (!one.all_stored || std::max(load, compute) > kEvenMax * std::min(load, compute)) continue;
    best = std::fmax(best, std::min(load, compute) / one.seconds(PrefillWay::planned));
  }
  return best;
}

/// The same for layer inputs beside loading alone, on limited links that load faster than the
/// engine computes.
double input_gain(std::span<const PlanCase> cases) {
  double best = kNotMeasured;
  for (const PlanCase& one : cases) {
    const double load = one.seconds(PrefillWay::load_all);
    if (!one.all_stored || one.link == 0 || load > one.seconds(PrefillWay::compute_all)) continue;
    best = std::fmax(best, load / one.seconds(PrefillWay::input_split));
  }
  return best;
}

/// Planned / the longer of its load and its computation, and one layer: the worst case of those
/// that do both.
double overlap(std::span<const PlanCase> cases, const PlanModel& model) {
  std::vector<PrefillTime::Point> points;
  for (const PlanCase& one : cases) {
    points.push_back({static_cast<double>(one.tokens), one.seconds(PrefillWay::compute_all)});
  }
  const PrefillTime compute(points);
  double worst = kNotMeasured;
  for (const PlanCase& one : cases) {
    const double loaded = one.loaded_tokens();
    if (one.link == 0 || loaded == 0 || loaded >= one.stored_tokens) continue;
    const double load = loaded * static_cast<double>(model.token_bytes) / one.link;
    const double computed = compute.of_first(one.stored_tokens - loaded) +
                            compute.of_range(one.stored_tokens, one.tokens);
    const double layer = one.seconds(PrefillWay::compute_all) / model.layers;
    worst = std::fmax(worst, one.seconds(PrefillWay::planned) / (std::max(load, computed) + layer));
  }
  return worst;
}
}  // namespace

double PlanCase::seconds(PrefillWay way) const {
  std::vector<double> all;
  for (const Round& round : rounds) {
    const double seconds = round.seconds[static_cast<size_t>(way)];
    if (seconds > 0) all.push_back(seconds);
  }
  return all.empty() ? 0 : median(std::move(all));
}

double PlanCase::loaded_tokens() const {
  std::vector<double> all;
  for (const Round& round : rounds) all.push_back(round.loaded_tokens);
  return median(std::move(all));
}

std::vector<double> PlanCase::relative(PrefillWay way) const {
  const double computing = seconds(PrefillWay::compute_all);
  std::vector<double> ratios;
  for (const Round& round : rounds) {
    ratios.push_back(round.seconds[static_cast<size_t>(way)] / computing);
  }
  return ratios;
}

std::vector<Target> plan_targets(std::span<const PlanCase> cases, const PlanModel& model) {
  std::vector<Target> targets;
  const std::vector<double> with = relative_times(cases, PrefillWay::planned);
  const std::vector<double> without = relative_times(cases, PrefillWay::compute_all);
  targets.push_back({"time with the cache, relative to computing, median", median(with),
                     Target::Sense::at_most, kSlowerMedianMax});
  // On a busy machine the slowest answers are slow without a cache, too.
  targets.push_back({"99th percentile relative to that of computing",
                     percentile(with, 0.99) / percentile(without, 0.99), Target::Sense::at_most,
                     kSlowerWorstMax});
  targets.push_back({"gain of a split where both take equally long", split_gain(cases),
                     Target::Sense::at_least, kSplitGainMin});
  if (cases.front().seconds(PrefillWay::input_split) > 0) {
    targets.push_back({"gain of layer inputs over loading all", input_gain(cases),
                       Target::Sense::at_least, kInputGainMin});
  }
  targets.push_back({"time relative to the longer part of a split", overlap(cases, model),
                     Target::Sense::at_most, kOverlapMax});
  return targets;
}
}  // namespace terrace
