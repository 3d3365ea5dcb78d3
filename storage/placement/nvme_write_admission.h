// Decides which objects are copied to NVMe while its write budget runs short. Thread-confined.
#pragma once
#include <cstdint>

#include "storage/catalog/store_parts.h"
#include "storage/policy/write_budget.h"

namespace terrace {

class NvmeWriteAdmission {
 public:
  explicit NvmeWriteAdmission(StoreParts& store);
  /// Whether an object may be copied to NVMe at this price. True admits all that a
  /// prefix needs with it. Counts the objects that only the budget rejects. Durable puts do not
  /// need admission: they are always written, and use up the budget too.
  bool admits(uint32_t id, double price);
  /// Charges the bytes written since the last call to the budget.
  void update();

 private:
  StoreParts& store_;
  WriteBudget budget_;
  uint64_t seen_bytes_ = 0;  // bytes written to NVMe until the last update()
};
}  // namespace terrace
