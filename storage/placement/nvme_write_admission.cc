#include "storage/placement/nvme_write_admission.h"

#include <algorithm>
#include <limits>
#include <utility>

#include "storage/policy/segments.h"

namespace terrace {

NvmeWriteAdmission::NvmeWriteAdmission(Parts parts, uint64_t bytes_per_day)
    : parts_(std::move(parts)), budget_(bytes_per_day, parts_.clock->now()) {}

void NvmeWriteAdmission::update() {
  if (!budget_.limited()) return;
  StoreMetrics& metrics = *parts_.metrics;
  const Nanos now = parts_.clock->now();
  const uint64_t written = metrics.write_bytes[static_cast<size_t>(Tier::nvme)].get();
  budget_.spend(written - seen_bytes_, now);
  metrics.budget_spent_bytes.add(written - seen_bytes_);
  seen_bytes_ = written;
  const double left = std::max(0.0, budget_.left(now));
  metrics.budget_left_permille.set(static_cast<uint64_t>(left * 1000));
}

bool NvmeWriteAdmission::admits(uint32_t id, std::optional<double>* price) {
  const Nanos now = parts_.clock->now();
  constexpr double kAnyPrice = std::numeric_limits<double>::infinity();
  if (budget_.limited() || !parts_.policy->worth(id, Tier::nvme, kAnyPrice, now)) {
    if (!*price) *price = parts_.price();
    if (!parts_.policy->worth(id, Tier::nvme, **price, now)) return false;
    update();
    if (!budget_admits(&budget_, parts_.policy, id, **price, now)) {
      parts_.metrics->budget_refused.add();
      return false;
    }
  }
  std::vector<uint32_t> others = parts_.policy->admit(id);
  std::erase(others, id);
  if (!others.empty()) parts_.admitted_later(others);
  return true;
}
}  // namespace terrace
