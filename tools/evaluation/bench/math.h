// Computes the medians and ratios of a benchmark's rounds, and checks its bars, which are the
// limits of its figures. Pure functions.
#pragma once
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace terrace {

/// The throughput and the CPU cost of one round.
struct Figure {
  double gb_per_s = 0;      // 1e9 bytes
  double cpu_s_per_gb = 0;  // user and system time of all involved processes
};

/// The middle value, or the mean of the two middle values. 0 if there are none, and NaN if one is.
double median(std::vector<double> values);
/// The median of each field separately.
Figure median(std::span<const Figure> rounds);
/// The median of the rounds' ratios a[i] / b[i], for each field separately. What slows down both
/// parts of a round, such as other users of the machine, affects the ratio little. `a` and `b` must
/// have the same size.
Figure median_ratio(std::span<const Figure> a, std::span<const Figure> b);
/// a / b, or NaN if b is not above 0. So no bar holds for the ratio to a ceiling that was not
/// measured.
double ratio_of(double a, double b);

/// The limit of one figure, and whether this run met it.
struct Bar {
  enum class Sense { at_least, at_most };
  std::string what;
  double value = 0;
  Sense sense = Sense::at_least;
  double limit = 0;
  /// False if the value is NaN.
  bool held() const { return sense == Sense::at_least ? value >= limit : value <= limit; }
};
/// True if all bars hold, or if there are none.
bool all_held(std::span<const Bar> bars);

/// Parses fio's JSON report of a single job. `direction`: "read" or "write". kInvalidArgument: it
/// is not such a report, or the job failed or transferred nothing.
StatusOr<Figure> parse_fio(std::string_view json, const std::string& direction);
}  // namespace terrace
