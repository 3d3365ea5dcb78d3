#include "storage/policy/reuse_stats.h"

#include <algorithm>
#include <bit>
#include <limits>
#include <utility>

namespace terrace {
namespace {
constexpr uint64_t kNewObjectsMin = 4096;  // for which the second round has room

uint32_t age_ms_of(Nanos age) {
  const int64_t ms = std::chrono::duration_cast<milliseconds>(age).count();
  return static_cast<uint32_t>(std::clamp<int64_t>(ms, 0, std::numeric_limits<uint32_t>::max()));
}
}  // namespace

/// The octave of the age and the two bits below it. Grows with the age.
size_t UseScan::age_class(uint32_t age_ms) {
  if (age_ms < 4) return age_ms;
  const auto octave = static_cast<unsigned>(std::bit_width(age_ms)) - 1;
  return (octave - 1) * 4 + (age_ms >> (octave - 2) & 3);
}

void UseScan::add(ReuseStats::Object object, Nanos last_use) {
  object.age_ms = age_ms_of(now_ - last_use);
  const size_t its_class = age_class(object.age_ms);
  if (!collecting_) {
    ++total_;
    ++counts_[its_class];
    return;
  }
  if (its_class > youngest_ || memory_.objects.size() >= collected_max_) return;
  if (its_class == youngest_) {  // only as many as fit
    if (counts_[its_class] == 0) return;
    --counts_[its_class];
  }
  memory_.objects.push_back(object);
}

bool UseScan::again() {
  next = 0;
  if (std::exchange(collecting_, true)) return false;
  uint64_t room = objects_max_;
  youngest_ = 0;
  while (youngest_ < kAges && counts_[youngest_] <= room) room -= counts_[youngest_++];
  if (youngest_ < kAges) counts_[youngest_] = room;
  // Objects are added between the rounds. A vector that grew for them would be copied in one step.
  collected_max_ = std::min<uint64_t>(2 * total_ + kNewObjectsMin, objects_max_);
  memory_.objects.reserve(collected_max_);
  return true;
}

ReuseStats UseScan::take(std::vector<double> model) {
  memory_.model = std::move(model);
  memory_.left_out = total_ - std::min<uint64_t>(total_, memory_.objects.size());
  return std::move(memory_);
}
}  // namespace terrace
