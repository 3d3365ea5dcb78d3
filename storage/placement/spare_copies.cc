#include "storage/placement/spare_copies.h"

#include <utility>

#include "base/loop/period.h"
#include "storage/catalog/object_catalog.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/relocator.h"
#include "storage/policy/prompt_units.h"

namespace terrace {
namespace {
constexpr uint32_t kBranchesForSpare = 8;
constexpr uint64_t kSpareShare = 32;  // spare copies take about 1 / this of the tier at most
constexpr uint32_t kSpareWritesMax = 8;
constexpr Nanos kSpareCheckPeriod = seconds(1);
constexpr Nanos kRetryTime = seconds(120);  // longer than the rest of a slow device
}  // namespace

void SpareCopies::start() {
  is_started_ = parts_.nvme->has_several_devices();
  if (is_started_) check();
}

void SpareCopies::stop() {
  is_started_ = false;
  wanted_.clear();
  parts_.loop->disarm(&writes_);
  parts_.loop->disarm(&checks_);
}

bool SpareCopies::lacks_spare(uint32_t id) const {
  const IndexEntry& entry = (*parts_.index)[id];
  if (!entry.has(IndexEntry::on_nvme) || !parts_.nvme->serves({&entry.first_extent, 1}))
    return false;
  return !parts_.catalog->has_readable_spare(id);
}

bool SpareCopies::has_room() const {
  return parts_.catalog->spare_bytes() < parts_.nvme->capacity_bytes() / kSpareShare;
}

void SpareCopies::object_added(uint32_t id, const ObjectFacts& /*facts*/) {
  const PromptUnits& units = *parts_.units;
  if (!is_started_ || !wanted_.empty() || !idle() || units.of(id) == kNoEntry) return;
  const uint32_t end = units.parent(units.of(id));
  const bool is_alone = units.first(units.of(id)) == id && units.next(id) == kNoEntry;
  if (!is_alone || end == kNoEntry || !units.has_branches(end, kBranchesForSpare)) return;
  if (!has_room()) return;
  for (uint32_t unit = end; unit != kNoEntry; unit = units.parent(unit)) {
    for (const uint32_t checkpoint : units.checkpoints_at(unit)) want(checkpoint);
    want(unit);
  }
  retries_end_ = parts_.loop->now() + kRetryTime;
  if (!wanted_.empty()) parts_.loop->arm(&writes_, parts_.loop->now());
}

void SpareCopies::want(uint32_t unit) {
  for (uint32_t id = parts_.units->first(unit); id != kNoEntry; id = parts_.units->next(id)) {
    for (const uint32_t part : {id, parts_.catalog->cold_part_of(id).value_or(kNoEntry)}) {
      if (part == kNoEntry || !lacks_spare(part)) continue;
      wanted_.push_front({part, (*parts_.index)[part].generation});
    }
  }
}

void SpareCopies::write_next() {
  if (!has_room()) wanted_.clear();
  while (!wanted_.empty() && !has_failed_ && running_ < kSpareWritesMax) {
    const Wanted next = wanted_.front();
    wanted_.pop_front();
    if (parts_.index->same(next.id, next.generation) == nullptr || !lacks_spare(next.id)) continue;
    ++running_;
    parts_.relocator->duplicate(next.id, [this, next](const Status& result) {
      --running_;
      if (!result.ok() && is_started_) {
        has_failed_ = true;
        wanted_.push_front(next);
      }
      write_next();
    });
  }
}

/// Switches from dead devices, and repeats failed writes. When the retries have ended, the next
/// conversation asks again.
void SpareCopies::check() {
  parts_.loop->arm(&checks_, next_period_start(parts_.loop->now(), kSpareCheckPeriod));
  if (!parts_.nvme->serves_all()) parts_.catalog->switch_to_spares();
  if (!std::exchange(has_failed_, false)) return;
  if (parts_.loop->now() >= retries_end_) wanted_.clear();
  write_next();
}
}  // namespace terrace
