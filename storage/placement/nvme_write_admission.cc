#include "storage/placement/nvme_write_admission.h"

#include <algorithm>
#include <limits>
#include <utility>

#include "storage/policy/segments.h"

namespace terrace {
namespace {
/// Of NVMe. Its first filling costs only one drive write.
constexpr double kFillMin = 0.9;
}  // namespace

NvmeWriteAdmission::NvmeWriteAdmission(Parts parts, uint64_t bytes_per_day, uint32_t loss_permille)
    : parts_(std::move(parts)),
      budget_(bytes_per_day, parts_.clock->now()),
      filter_(loss_permille) {}

void NvmeWriteAdmission::requested(double computed_blocks, double lost_blocks) {
  const uint64_t all_saved = parts_.metrics->write_bytes[kDram].get();
  const auto saved = static_cast<double>(all_saved - std::exchange(saved_bytes_, all_saved));
  const auto capacity = static_cast<double>(parts_.metrics->capacity_bytes[kNvme].get());
  const auto used = static_cast<double>(parts_.metrics->used_bytes[kNvme].get());
  if (used <= kFillMin * capacity) return filter_.reset();
  filter_.add({computed_blocks, lost_blocks, saved / capacity}, parts_.clock->now());
}

bool NvmeWriteAdmission::is_less_likely(uint32_t id, double chance) const {
  if (filter_.chance_min() == 0) return false;
  const PolicyLearning* const learning = parts_.policy->learning();
  if (learning == nullptr) return false;
  return learning->return_chance(id, parts_.clock->now()).value_or(1) < chance;
}

bool NvmeWriteAdmission::defers(uint32_t id) const {
  return is_less_likely(id, WriteFilter::kChanceMax);
}

bool NvmeWriteAdmission::skips(uint32_t id) const {
  return is_less_likely(id, filter_.chance_min());
}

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
  admit(id);
  return true;
}

void NvmeWriteAdmission::admit(uint32_t id) {
  std::vector<uint32_t> others = parts_.policy->admit(id);
  std::erase(others, id);
  if (!others.empty()) parts_.admitted_later(others);
}
}  // namespace terrace
