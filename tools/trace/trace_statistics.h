// What a trace contains, in bounded memory. Above two million different blocks, those figures that
// depend on equal blocks are estimated from a sample. Thread-confined.
#pragma once
#include <array>
#include <cstdint>

#include "tools/trace/sampled_map.h"
#include "tools/trace/trace.h"

namespace terrace {

/// Counts values in classes that are 4 % wide.
class ValueClasses {
 public:
  void add(double value);
  /// The value that a share of all values does not exceed; 0 if there are none.
  double quantile(double share) const;

 private:
  static constexpr double kPerOctave = 16;
  static constexpr double kLeast = 1e-3;
  std::array<uint64_t, 1024> counts_{};
  uint64_t total_ = 0;
};

class TraceStatistics {
 public:
  explicit TraceStatistics(size_t blocks_max = size_t{1} << 21)
      : last_use_(blocks_max), sessions_(blocks_max) {}
  void add(const TraceRequest& request);

  struct Result {
    uint64_t requests = 0;
    uint64_t references = 0;  // to blocks
    uint64_t unique_blocks = 0;
    uint64_t sessions = 0;  // 0 if the trace names none
    uint64_t input_tokens = 0;
    uint64_t output_tokens = 0;
    double seconds = 0;          // from the earliest to the latest request
    double block_hit_max = 0;    // percent of the references that an unlimited cache hits
    bool estimated = false;      // the figures that depend on equal blocks
    ValueClasses blocks;         // of each request
    ValueClasses reuse_seconds;  // between two uses of a block
  };
  Result result() const;

 private:
  Result sums_;
  SampledMap<Nanos> last_use_;  // by block
  SampledMap<char> sessions_;
  Nanos first_{0};
  Nanos last_{0};
};
}  // namespace terrace
