#include "storage/placement/spare_copies.h"

#include <algorithm>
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
constexpr size_t kQueuedPrefixesMax = 1024;  // the scan finds the others
constexpr uint32_t kUnitsPerScan = 8192;
constexpr size_t kPrefixesPerScan = 16;
constexpr Nanos kSpareCheckPeriod = seconds(1);
constexpr Nanos kScanPauseMax = seconds(60);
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

bool SpareCopies::is_shared(uint32_t end) const {
  return parts_.units->has_branches(end, kBranchesForSpare);
}

void SpareCopies::object_added(uint32_t id, const ObjectFacts& /*facts*/) {
  const PromptUnits& units = *parts_.units;
  if (!is_started_ || units.of(id) == kNoEntry) return;
  const uint32_t unit = units.of(id);
  const uint32_t end = units.parent(unit);
  const bool is_checkpoint = units.is_checkpoint(unit);
  const bool is_alone = units.first(unit) == id && units.next(id) == kNoEntry;
  if (!(is_checkpoint || is_alone) || end == kNoEntry || !is_shared(end)) return;
  if (is_checkpoint) return write_checkpoint_later(id);
  queue({.end = end, .has_new_branch = true});
}

/// The object does not have its copy in DRAM yet.
void SpareCopies::write_checkpoint_later(uint32_t id) {
  parts_.later([this, id, generation = (*parts_.index)[id].generation] {
    if (parts_.index->same(id, generation) != nullptr) parts_.write_checkpoint(id);
  });
}

void SpareCopies::write_checkpoint(uint32_t unit) {
  const PromptUnits& units = *parts_.units;
  for (uint32_t id = units.first(unit); id != kNoEntry; id = units.next(id)) {
    parts_.write_checkpoint(id);
  }
}

void SpareCopies::queue(Prefix prefix) {
  const auto queued = std::ranges::find(prefixes_, prefix.end, &Prefix::end);
  if (queued != prefixes_.end()) {
    queued->has_new_branch |= prefix.has_new_branch;
  } else if (prefixes_.size() < kQueuedPrefixesMax) {
    prefixes_.push_back(prefix);
    parts_.loop->arm(&visits_, parts_.loop->now());
  }
}

void SpareCopies::want(uint32_t unit) {
  const PromptUnits& units = *parts_.units;
  for (uint32_t id = units.first(unit); id != kNoEntry; id = units.next(id)) {
    for (const uint32_t part : {id, parts_.catalog->cold_part_of(id).value_or(kNoEntry)}) {
      if (part == kNoEntry || !lacks_spare(part)) continue;
      wanted_.push_front({part, (*parts_.index)[part].generation});
    }
  }
}

void SpareCopies::visit(Prefix prefix) {
  const PromptUnits& units = *parts_.units;
  for (uint32_t unit = prefix.end; unit != kNoEntry; unit = units.parent(unit)) {
    for (const uint32_t checkpoint : units.checkpoints_at(unit)) {
      if (prefix.has_new_branch) write_checkpoint(checkpoint);
      want(checkpoint);
    }
    want(unit);
  }
}

/// One prefix in a turn, because a visit takes time for each of its objects.
void SpareCopies::visit_next() {
  if (prefixes_.empty() || !idle()) return;
  const Prefix prefix = prefixes_.front();
  prefixes_.pop_front();
  if (is_shared(prefix.end)) visit(prefix);  // another unit may have got the number meanwhile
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
      if (result.ok()) {
        scan_pause_ = Nanos(0);
      } else {
        has_failed_ = true;
        wanted_.clear();
      }
      write_next();
    });
  }
  if (idle() && !prefixes_.empty()) parts_.loop->arm(&visits_, parts_.loop->now());
}

void SpareCopies::scan() {
  const uint32_t units = parts_.units->numbers_end();
  for (uint32_t seen = 0; seen < std::min(units, kUnitsPerScan); ++seen) {
    if (prefixes_.size() >= kPrefixesPerScan) return;
    last_scanned_ = (last_scanned_ + 1) % units;
    if (is_shared(last_scanned_)) queue({.end = last_scanned_});
  }
}

void SpareCopies::check() {
  const Nanos now = parts_.loop->now();
  parts_.loop->arm(&checks_, next_period_start(now, kSpareCheckPeriod));
  if (!parts_.nvme->serves_all()) parts_.catalog->switch_to_spares();
  // An attempt may read and write before it fails, so attempts become rare while all fail.
  if (std::exchange(has_failed_, false)) {
    scan_resumes_ = now + scan_pause_;
    scan_pause_ = std::clamp(2 * scan_pause_, kSpareCheckPeriod, kScanPauseMax);
  }
  if (now >= scan_resumes_ && has_room()) scan();
}
}  // namespace terrace
