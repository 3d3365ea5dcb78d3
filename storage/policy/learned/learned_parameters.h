// Everything that a learner has learned, as one value: to save, to hand out, and to merge from
// several nodes. It contains no names and no prompts. Pure functions.
#pragma once
#include <span>
#include <vector>

namespace terrace {

struct LearnedParameters {
  std::vector<double> weights;  // ReturnModel::weights()
  std::vector<double> steps;    // ReturnModel::steps()
  std::vector<double> gaps;     // GapTable::counts()
  bool operator==(const LearnedParameters&) const = default;
};

/// What learners that all began with `base` have learned together. Small changes of a weight add
/// up, as they would in one learner that saw all requests. Large ones have each reached about the
/// same goal, so the weight moves by their mean, in proportion to how much each learner has
/// learned. Parameters of another size are left out.
LearnedParameters merge(const LearnedParameters& base, std::span<const LearnedParameters> learned);
}  // namespace terrace
