// Computes the figures of a benchmark, their medians and ratios, and checks its targets.
#pragma once
#include <sys/types.h>

#include <limits>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/status.h"

namespace terrace {

/// Stands for a figure that a run did not get. It stays so in medians and ratios, holds no target,
/// and is null in JSON.
inline constexpr double kNotMeasured = std::numeric_limits<double>::quiet_NaN();

/// The throughput and the CPU cost of one round.
struct Figure {
  double gb_per_s = kNotMeasured;      // 1e9 bytes
  double cpu_s_per_gb = kNotMeasured;  // user and system time of all involved processes
};
Figure figure_of(uint64_t bytes, double wall_s, Nanos cpu);

/// Measures from its construction: the time, and the CPU time of this process and of `other`.
class Stopwatch {
 public:
  explicit Stopwatch(pid_t other = -1) : other_(other) {}
  Nanos elapsed() const { return clock_.now() - begin_; }
  Nanos other_cpu() const { return other_cpu_so_far() - other_cpu_; }
  Nanos cpu() const { return process_cpu_time() - cpu_ + other_cpu(); }
  Figure figure(uint64_t bytes) const;

 private:
  Nanos other_cpu_so_far() const;

  const pid_t other_;  // -1: none
  const SystemClock clock_{};
  const Nanos other_cpu_ = other_cpu_so_far();
  const Nanos cpu_ = process_cpu_time();
  const Nanos begin_ = clock_.now();
};

/// The middle value, or the mean of the two middle values. kNotMeasured if there are none.
double median(std::vector<double> values);
/// The median of each field separately.
Figure median(std::span<const Figure> rounds);
/// The median of the rounds' ratios a[i] / b[i], for each field separately. What slows down both
/// parts of a round, such as other users of the machine, affects the ratio little. `a` and `b` must
/// have the same size.
Figure median_ratio(std::span<const Figure> a, std::span<const Figure> b);
/// a / b, or kNotMeasured if b is not above 0.
double ratio_of(double a, double b);
/// kNotMeasured if one of them is.
double larger_of(double a, double b);

/// The limit of one figure, and whether this run met it.
struct Target {
  enum class Sense { at_least, at_most };
  std::string what;
  double value = 0;
  Sense sense = Sense::at_least;
  double limit = 0;
  /// False if the value was not measured.
  bool held() const { return sense == Sense::at_least ? value >= limit : value <= limit; }
};
/// True if all targets hold, or if there are none.
bool all_held(std::span<const Target> targets);

/// Parses fio's JSON report of a single job. `direction`: "read" or "write". kInvalidArgument: it
/// is not such a report, or the job failed or transferred nothing.
StatusOr<Figure> parse_fio(std::string_view json, const std::string& direction);
}  // namespace terrace
