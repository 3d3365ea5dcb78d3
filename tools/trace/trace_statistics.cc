#include "tools/trace/trace_statistics.h"

#include <algorithm>
#include <cmath>

namespace terrace {

void ValueClasses::add(double value) {
  const double place = value <= kLeast ? 0 : 1 + kPerOctave * std::log2(value / kLeast);
  ++counts_[std::min(static_cast<size_t>(place), counts_.size() - 1)];
  ++total_;
}

double ValueClasses::quantile(double share) const {
  if (total_ == 0) return 0;
  const double wanted = share * static_cast<double>(total_);
  uint64_t below = 0;
  size_t place = 0;
  while (static_cast<double>(below += counts_[place]) < wanted) ++place;
  // The middle of the class.
  return place == 0 ? 0 : kLeast * std::exp2((static_cast<double>(place) - 0.5) / kPerOctave);
}

void TraceStatistics::add(const TraceRequest& request) {
  if (sums_.requests++ == 0) first_ = last_ = request.time;
  first_ = std::min(first_, request.time);
  last_ = std::max(last_, request.time);
  sums_.references += request.block_ids.size();
  sums_.input_tokens += request.input_tokens;
  sums_.output_tokens += request.output_tokens;
  sums_.blocks.add(static_cast<double>(request.block_ids.size()));
  bool is_new = false;
  if (request.session >= 0) {
    sessions_.find_or_add(static_cast<uint64_t>(request.session), &is_new);
  }
  for (const uint64_t block : request.block_ids) {
    Nanos* const used = last_use_.find_or_add(block, &is_new);
    if (used == nullptr) continue;
    const double gap_s = std::chrono::duration<double>(request.time - *used).count();
    if (!is_new) sums_.reuse_seconds.add(std::max(0.0, gap_s));
    *used = request.time;
  }
}

TraceStatistics::Result TraceStatistics::result() const {
  Result out = sums_;
  out.unique_blocks = last_use_.keys();
  out.sessions = sessions_.keys();
  out.estimated = last_use_.one_in() > 1 || sessions_.one_in() > 1;
  out.seconds = std::chrono::duration<double>(last_ - first_).count();
  const auto references = static_cast<double>(out.references);
  if (out.references > 0) {
    out.block_hit_max =
        100 * (1 - std::min(1.0, static_cast<double>(out.unique_blocks) / references));
  }
  return out;
}
}  // namespace terrace
