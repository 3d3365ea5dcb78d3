#include "storage/placement/nvme_write_admission.h"

#include <algorithm>

#include "storage/catalog/tier_prices.h"

namespace terrace {

NvmeWriteAdmission::NvmeWriteAdmission(StoreParts& store)
    : store_(store),
      budget_(store.config.nvme_write_budget_gib_per_day * kGiB, store.loop->now()) {}

void NvmeWriteAdmission::update() {
  if (!budget_.limited()) return;
  const uint64_t written = store_.metrics.write_bytes[static_cast<size_t>(Tier::nvme)].get();
  budget_.spend(written - seen_bytes_, store_.loop->now());
  store_.metrics.budget_spent_bytes.add(written - seen_bytes_);
  seen_bytes_ = written;
  const double left = std::max(0.0, budget_.left(store_.loop->now()));
  store_.metrics.budget_left_permille.set(static_cast<uint64_t>(left * 1000));
}

bool NvmeWriteAdmission::admits(uint32_t id, double price) {
  if (!store_.prices->worth(id, Tier::nvme, price)) return false;
  update();
  const Nanos now = store_.loop->now();
  if (budget_.limited() && !budget_.admits(store_.policy->value(id, now), price, now)) {
    store_.metrics.budget_refused.add();
    return false;
  }
  if (PolicyLearning* const learning = store_.policy->learning()) learning->admitted(id);
  return true;
}
}  // namespace terrace
