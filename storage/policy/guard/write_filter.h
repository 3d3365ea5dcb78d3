// Decides how likely the return of a prompt must be for a write to NVMe. A write that is left out
// saves wear, and costs a recomputation if the prompt returns. The filter follows the hits that the
// node has really lost, so wrong predictions cannot cost more than its limit for long.
// No I/O, no clock. Thread-confined.
#pragma once
#include <cstdint>
#include <optional>

#include "base/clock.h"
#include "base/loop/decaying_sum.h"

namespace terrace {

class WriteFilter {
 public:
  /// A prompt that is more likely to return is always written.
  static constexpr double kChanceMax = 0.5;

  struct Request {
    double computed_blocks = 0;  // that no node had
    double lost_blocks = 0;      // that an LRU cache would have hit; may be below 0
    double saved_share = 0;      // of NVMe's capacity, by the puts since the last request
  };
  /// The node may lose so many thousandths of the blocks that requests compute.
  explicit WriteFilter(uint32_t loss_permille) : loss_permille_(loss_permille) {}
  /// Call it for each request while NVMe is full, and reset() otherwise.
  void add(const Request& request, Nanos now);
  void reset() { *this = WriteFilter(loss_permille_); }
  /// 0: every prompt is written, as it is below one drive write a day. Only add() and reset()
  /// change it.
  double chance_min() const { return chance_min_; }

 private:
  static constexpr Nanos kMemory = seconds(1800);

  uint32_t loss_permille_;
  std::optional<Nanos> began_;
  DecayingSum computed_blocks_{kMemory};
  DecayingSum saved_share_{kMemory};
  double balance_blocks_ = 0;  // that the node may still lose
  double chance_min_ = 0;
};
}  // namespace terrace
