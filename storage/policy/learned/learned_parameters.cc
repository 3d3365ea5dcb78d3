#include "storage/policy/learned/learned_parameters.h"

#include <algorithm>
#include <cmath>

namespace terrace {
namespace {
/// How firmly a weight holds its value against new steps, which is the inverse of AdaGrad's rate.
/// The factor is from simulations: above 2, nodes that report once a minute overshoot.
double firmness(double steps) {
  return 1.5 * std::sqrt(std::max(steps, 0.0));
}
}  // namespace

LearnedParameters merge(const LearnedParameters& base, std::span<const LearnedParameters> learned) {
  LearnedParameters merged = base;
  std::vector<double> moves(base.weights.size());
  for (const LearnedParameters& each : learned) {
    if (each.weights.size() != base.weights.size() || each.steps.size() != base.steps.size() ||
        each.gaps.size() != base.gaps.size()) {
      continue;
    }
    for (size_t i = 0; i < moves.size(); ++i) {
      const double steps = std::max(each.steps[i] - base.steps[i], 0.0);
      if (steps > 0)
        moves[i] += (firmness(base.steps[i]) + steps) * (each.weights[i] - base.weights[i]);
      merged.steps[i] += steps;
    }
    for (size_t i = 0; i < base.gaps.size(); ++i) {
      merged.gaps[i] += std::max(each.gaps[i] - base.gaps[i], 0.0);
    }
  }
  for (size_t i = 0; i < moves.size(); ++i) {
    const double steps = merged.steps[i] - base.steps[i];
    if (steps > 0) merged.weights[i] += moves[i] / (firmness(base.steps[i]) + steps);
  }
  return merged;
}
}  // namespace terrace
