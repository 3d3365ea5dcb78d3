// Decides which objects are copied to NVMe, by its price and its write budget. It decides once for
// a segment (storage/policy/segments.h). Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <optional>
#include <vector>

#include "base/clock.h"
#include "storage/policy/eviction_policy.h"
#include "storage/policy/write_budget.h"
#include "storage/types/store_metrics.h"

namespace terrace {

class NvmeWriteAdmission {
 public:
  /// All outlive the object.
  struct Parts {
    EvictionPolicy* policy;
    StoreMetrics* metrics;
    const Clock* clock;
    std::function<double()> price;  // as TierPrices::nvme()
    /// These objects were passed over, and an admitted one needs them. May run inside a walk.
    std::function<void(const std::vector<uint32_t>& ids)> admitted_later;
  };
  /// `bytes_per_day` 0: no budget.
  NvmeWriteAdmission(Parts parts, uint64_t bytes_per_day);
  /// Whether an object may be copied to NVMe. True admits all that a
  /// prefix needs with it. Counts the objects that only the budget rejects. Durable puts do not
  /// need admission: they are always written, and use up the budget too.
  ///
  /// Finding NVMe's price takes a walk on each device. So the first call that needs it sets
  /// `price`, and the caller passes that on for the other objects of one decision.
  bool admits(uint32_t id, std::optional<double>* price);
  /// Charges the bytes written since the last call to the budget.
  void update();

 private:
  const Parts parts_;
  WriteBudget budget_;
  uint64_t seen_bytes_ = 0;  // bytes written to NVMe until the last update()
};
}  // namespace terrace
