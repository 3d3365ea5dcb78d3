#include "storage/placement/spare_copies.h"

#include <algorithm>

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
constexpr size_t kPrefixesMax = 32;  // that wait for their copies
constexpr Nanos kSpareCheckPeriod = seconds(1);
constexpr Nanos kRetryTime = seconds(120);  // longer than the rest of a slow device
}  // namespace

void SpareCopies::start() {
  is_started_ = parts_.nvme->has_several_devices();
  if (is_started_) check();
}

void SpareCopies::stop() {
  is_started_ = false;
  prefixes_.clear();
  wanted_.clear();
  parts_.loop->disarm(&visits_);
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

uint32_t SpareCopies::shared_prefix_of(uint32_t id) const {
  const PromptUnits& units = *parts_.units;
  if (units.of(id) == kNoEntry) return kNoEntry;
  const uint32_t end = units.parent(units.of(id));
  return end != kNoEntry && units.has_branches(end, kBranchesForSpare) ? end : kNoEntry;
}

void SpareCopies::object_added(uint32_t id, const ObjectFacts& /*facts*/) {
  const PromptUnits& units = *parts_.units;
  if (!is_started_ || units.of(id) == kNoEntry) return;
  const bool is_alone = units.first(units.of(id)) == id && units.next(id) == kNoEntry;
  if (!is_alone) return;
  const uint32_t end = shared_prefix_of(id);
  if (end == kNoEntry || !has_room()) return;
  auto prefix = std::ranges::find(prefixes_, end, &Prefix::end);
  if (prefix == prefixes_.end()) {
    if (prefixes_.size() == kPrefixesMax) prefixes_.pop_front();
    prefix = prefixes_.emplace(prefixes_.end());
    prefix->end = end;
    parts_.loop->arm(&visits_, parts_.loop->now());
  }
  prefix->branch = {id, (*parts_.index)[id].generation};
  prefix->retries_end = parts_.loop->now() + kRetryTime;
}

bool SpareCopies::want(uint32_t unit) {
  bool is_on_nvme = true;
  for (uint32_t id = parts_.units->first(unit); id != kNoEntry; id = parts_.units->next(id)) {
    for (const uint32_t part : {id, parts_.catalog->cold_part_of(id).value_or(kNoEntry)}) {
      if (part == kNoEntry) continue;
      const IndexEntry& entry = (*parts_.index)[part];
      is_on_nvme &= entry.has(IndexEntry::on_nvme);
      if (lacks_spare(part)) wanted_.push_front({part, entry.generation});
    }
  }
  return is_on_nvme;
}

bool SpareCopies::visit(const Prefix& prefix) {
  const PromptUnits& units = *parts_.units;
  const bool has_branch = parts_.index->same(prefix.branch.id, prefix.branch.generation) != nullptr;
  if (!has_branch || parts_.loop->now() >= prefix.retries_end) return true;
  bool is_on_nvme = true;
  const uint32_t end = shared_prefix_of(prefix.branch.id);
  for (uint32_t unit = end; unit != kNoEntry; unit = units.parent(unit)) {
    for (const uint32_t checkpoint : units.checkpoints_at(unit)) is_on_nvme &= want(checkpoint);
    is_on_nvme &= want(unit);
  }
  return is_on_nvme && wanted_.empty();
}

/// One prefix in a turn, because a visit takes time for each of its objects.
void SpareCopies::visit_next() {
  const auto prefix = std::ranges::find_if(prefixes_, &Prefix::is_due);
  if (prefix == prefixes_.end() || !idle()) return;
  prefix->is_due = false;
  if (visit(*prefix)) prefixes_.erase(prefix);
  write_next();
}

void SpareCopies::write_next() {
  if (!has_room()) wanted_.clear();
  while (!wanted_.empty() && running_ < kSpareWritesMax) {
    const Wanted next = wanted_.front();
    wanted_.pop_front();
    if (parts_.index->same(next.id, next.generation) == nullptr || !lacks_spare(next.id)) continue;
    ++running_;
    parts_.relocator->duplicate(next.id, [this](const Status& result) {
      --running_;
      if (!result.ok()) wanted_.clear();  // the prefix's next visit repeats the write
      write_next();
    });
  }
  if (is_started_ && idle()) parts_.loop->arm(&visits_, parts_.loop->now());
}

/// Switches from dead devices, and visits the prefixes again that still lack copies.
void SpareCopies::check() {
  parts_.loop->arm(&checks_, next_period_start(parts_.loop->now(), kSpareCheckPeriod));
  if (!parts_.nvme->serves_all()) parts_.catalog->switch_to_spares();
  for (Prefix& prefix : prefixes_) prefix.is_due = true;
  visit_next();
}
}  // namespace terrace
