// Decides which objects are copied to NVMe, by its price, its write filter and its write budget.
// It decides once for a segment (storage/policy/segments.h). Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <optional>
#include <vector>

#include "base/clock.h"
#include "storage/policy/eviction_policy.h"
#include "storage/policy/guard/write_filter.h"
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
  /// `bytes_per_day` 0: no budget. `loss_permille`: as in WriteFilter.
  NvmeWriteAdmission(Parts parts, uint64_t bytes_per_day, uint32_t loss_permille);
  /// Whether a new object should wait in DRAM, because the write filter may skip it in the end.
  bool defers(uint32_t id) const;
  /// Whether a victim of DRAM leaves without a write, whatever admits() would say.
  bool skips(uint32_t id) const;
  /// Whether an object may be copied to NVMe. True admits all that a
  /// prefix needs with it. Counts the objects that only the budget rejects. Durable puts do not
  /// need admission: they are always written, and use up the budget too.
  ///
  /// Finding NVMe's price takes a walk on each device. So the first call that needs it sets
  /// `price`, and the caller passes that on for the other objects of one decision.
  bool admits(uint32_t id, std::optional<double>* price);
  /// For an object that is written in any case. Admits all that a prefix needs with it.
  void admit(uint32_t id);
  /// Charges the bytes written since the last call to the budget.
  void update();
  /// Tells the write filter of a request. The arguments are as in WriteFilter::Request.
  void requested(double computed_blocks, double lost_blocks);

 private:
  bool is_less_likely(uint32_t id, double chance) const;

  const Parts parts_;
  WriteBudget budget_;
  uint64_t seen_bytes_ = 0;  // bytes written to NVMe until the last update()
  WriteFilter filter_;
  uint64_t saved_bytes_ = 0;  // of all puts until the last requested()
};
}  // namespace terrace
