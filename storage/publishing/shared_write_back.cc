#include "storage/publishing/shared_write_back.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_reachable.h"
#include "storage/catalog/tier_prices.h"
#include "storage/dram/arena.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/checkpoints.h"
#include "storage/placement/namespace_quota.h"
#include "storage/policy/prompt_units.h"
#include "storage/publishing/publish_pass.h"
#include "storage/publishing/shared_publisher.h"
#include "storage/shared/shared_tier.h"

namespace terrace {
namespace {
constexpr Nanos kShareStepPeriod = milliseconds(100);
constexpr Nanos kPauseCheckPeriod = milliseconds(500);
constexpr Nanos kPromptPause = seconds(2);
/// The next turn replaces a checkpoint, which is large. So quick turns publish none.
constexpr Nanos kCheckpointPause = seconds(30);
constexpr Nanos kDocumentsWaitMax = seconds(10);
constexpr Nanos kJobWaitMax = seconds(300);
constexpr Nanos kShareRest = seconds(1);  // pause after a failure
constexpr Nanos kOverfullWaitMax = seconds(30);
constexpr Nanos kFinishTime = seconds(20);
constexpr size_t kJobsMax = 16384;
constexpr size_t kKeptJobsSeenMax = 64;    // in a search for those to skip
constexpr uint32_t kVictimsSeenMax = 512;  // of the next to be evicted
constexpr uint32_t kScannedPerStep = 8192;
constexpr uint32_t kUnitsOfWindowMax = 16;  // a window shares blocks with those of earlier turns
constexpr uint64_t kScarceShare = 8;        // copying begins when less of a tier is free
constexpr uint64_t kFileBytesMax = 256 * kMiB;
constexpr uint64_t kFilesPerCapacityMin = 64;  // so that eviction can hold the size
constexpr uint64_t kFilesPerWindowMin = 2;
constexpr int kWritesPerTimeout = 4;
}  // namespace

SharedWriteBack::SharedWriteBack(StoreParts& store)
    : store_(store), window_(Nanos(store.config.shared_timeout) / kWritesPerTimeout) {}

void SharedWriteBack::start() {
  if (!store_.shared->present()) return;
  is_stopped_ = false;
  store_.loop->arm(&timer_, store_.loop->now() + kShareStepPeriod);
}

void SharedWriteBack::stop() {
  is_stopped_ = true;
  store_.loop->disarm(&timer_);
}

void SharedWriteBack::drain() {
  begin_scan();
  kick();
}

void SharedWriteBack::drain(std::shared_ptr<PublishPass> pass) {
  passes_.push_back(std::move(pass));
  overfull_since_ = store_.loop->now();
  drain();
}

void SharedWriteBack::finish() {
  finish_by_ = store_.loop->now() + kFinishTime;
  if (!store_.nvme->present()) begin_scan();
  rests_until_ = Nanos(0);
  kick();
}

void SharedWriteBack::kick() {
  if (!is_stopped_) store_.loop->arm(&timer_, store_.loop->now());
}

// What waits.

void SharedWriteBack::object_added(uint32_t id, const ObjectFacts& facts) {
  const SharedTier& shared = *store_.shared;
  was_shared_.grow_to(id + 1);
  was_shared_[id] = shared.has(facts.ns, facts.key);
  if (facts.found_again || !shared.knows(facts.ns) || was_shared_[id]) return;
  has_postponed_objects_ |= !passes_.empty();
  if (!passes_.empty()) return;
  const Nanos now = store_.loop->now();
  if (store_.catalog->position_of(id).known()) return add_to_prompts(id, now);
  if (!facts.kept || facts.kept->type != kDocumentType) return;
  if (documents_.objects.empty()) documents_.since = now;
  documents_.objects.push_back({id, facts.generation});
  last_document_ = now;
}

void SharedWriteBack::add_to_prompts(uint32_t id, Nanos now) {
  const PromptPosition position = store_.catalog->position_of(id);
  const ObjectRef object{id, store_.index[id].generation};
  if (position.kind != UnitKind::checkpoint) return prompts_.add(position, object, now);
  const uint64_t place = position.before != 0 ? position.before : position.unit;
  checkpoints_.add({UnitKind::checkpoint, place}, object, now);
}

void SharedWriteBack::object_used(uint32_t id) {
  const IndexEntry& entry = store_.index[id];
  const std::optional<SharedCopy> copy = store_.shared->copy_of(entry.ns, entry.key);
  was_shared_[id] = copy.has_value();
  if (copy && copy->segment != nullptr) store_.shared->note_use(*copy);
}

void SharedWriteBack::object_evicted(uint32_t id) {
  const IndexEntry& entry = store_.index[id];
  if (was_shared_[id] || store_.shared->has(entry.ns, entry.key)) return;
  store_.metrics.shared.evictions_unshared.add();
  kick();
}

void SharedWriteBack::take_paused(bool all) {
  const Nanos now = store_.loop->now();
  next_pause_check_ = now + kPauseCheckPeriod;
  for (auto [growing, pause] :
       {std::pair(&checkpoints_, kCheckpointPause), std::pair(&prompts_, kPromptPause)}) {
    for (GrowingPrompts::Prompt& prompt : growing->take_paused_since(all ? now : now - pause)) {
      jobs_.push_back({std::move(prompt), true, now});
    }
  }
  const bool is_due =
      all || now - last_document_ >= kPromptPause || now - documents_.since >= kDocumentsWaitMax;
  if (is_due && !documents_.objects.empty()) jobs_.push_back(std::exchange(documents_, {}));
}

/// For the jobs that still wait after a step. Once the node evicts a prompt's end, the rest would
/// follow before its turn.
void SharedWriteBack::skip_old_jobs() {
  // A prompt that is being written stays on the node, and must not hide the jobs behind it.
  for (size_t kept = 0; kept < std::min(jobs_.size(), kKeptJobsSeenMax);) {
    const Job& job = jobs_[kept];
    const Nanos waited = store_.loop->now() - job.since;
    const bool has_lost_end = job.is_prompt && !exists(job.objects.front());
    const bool is_late = waited > kJobWaitMax && passes_.empty();
    const bool is_old = is_late || (has_lost_end && waited > kPromptPause);
    if (!is_old && jobs_.size() <= kJobsMax) {
      ++kept;
      continue;
    }
    store_.metrics.shared.prompts_skipped.add();
    jobs_.erase(jobs_.begin() + static_cast<ptrdiff_t>(kept));
  }
}

void SharedWriteBack::skip_all() {
  store_.metrics.shared.prompts_skipped.add(jobs_.size() + (current_.empty() ? 0 : 1));
  jobs_.clear();
  current_.clear();
  stop();
}

void SharedWriteBack::follow_passes() {
  std::erase_if(passes_, [](const auto& pass) { return pass->cancelled; });
  if (passes_.empty()) return;
  const bool has_work = next_scanned_ || running_files_ > 0;
  if (!has_work) {
    for (const auto& pass : std::exchange(passes_, {})) conclude_pass(store_, pass);
    return;
  }
  if (store_.shared->calls().fenced()) {
    return fail_passes(error(StatusCode::kUnavailable, "the shared tier does not answer"));
  }
  const Nanos now = store_.loop->now();
  if (!store_.shared->is_overfull()) overfull_since_ = now;
  if (now - overfull_since_ > kOverfullWaitMax) {
    fail_passes(error(StatusCode::kResourceExhausted,
                      "the shared tier stays above its size: raise shared_bytes_max"));
  }
}

void SharedWriteBack::fail_passes(const Status& why) {
  for (const std::shared_ptr<PublishPass>& pass : std::exchange(passes_, {})) {
    pass->result = why;
    pass->over = true;
  }
}

// What is next.

bool SharedWriteBack::may_start() {
  // The sweeper and the compaction need a background thread too.
  const uint32_t files_max = std::max(2u, store_.config.shared_threads / 2) - 1;
  const bool has_room = running_files_ < files_max && store_.shared_publisher->has_room() &&
                        window_.running_bytes() < window_.bytes(store_.arena->capacity_bytes());
  // A node that stops reads no more manifests.
  const bool may_grow = finish_by_ || store_.shared->may_grow(window_.running_bytes());
  return has_room && may_grow && store_.shared->has_room(SharedPriority::background) &&
         store_.loop->now() >= rests_until_;
}

/// The sweeper has stopped, so an overfull tier stays so.
bool SharedWriteBack::may_finish() {
  return store_.loop->now() < finish_by_ && !store_.shared->calls().fenced() &&
         !store_.shared->is_overfull();
}

void SharedWriteBack::step() {
  const Nanos now = store_.loop->now();
  store_.loop->arm(&timer_, now + kShareStepPeriod);
  const bool is_leaving = finish_by_ || next_scanned_;
  if (is_leaving || now >= next_pause_check_) take_paused(is_leaving);
  if (finish_by_ && !may_finish()) return skip_all();
  while (may_start() && find_work() && !store_.shared->is_overfull()) write_file();
  skip_old_jobs();
  follow_passes();
  if (passes_.empty() && std::exchange(has_postponed_objects_, false)) begin_scan();
  const bool is_done = jobs_.empty() && current_.empty();
  if (is_done && next_scanned_) return scan();
  if (is_done && finish_by_) stop();
}

bool SharedWriteBack::find_work() {
  while (current_.empty() && !jobs_.empty()) {
    const Job job = std::move(jobs_.back());
    jobs_.pop_back();
    is_current_a_prompt_ = job.is_prompt;
    if (!job.is_prompt) {
      current_.assign(job.objects.begin(), job.objects.end());
      continue;
    }
    const auto end = std::ranges::find_if(job.objects, [this](auto each) { return exists(each); });
    if (end == job.objects.end()) {
      store_.metrics.shared.prompts_skipped.add();
      continue;
    }
    // The node that has the original of a copy publishes that.
    if (!store_.index[end->id].copy || next_scanned_) add_prompt(end->id);
  }
  if (current_.empty() && !finish_by_ && passes_.empty()) find_victims();
  return !current_.empty();
}

void SharedWriteBack::begin_scan() {
  next_scanned_ = 0;
  scan_end_ = store_.index.ids_end();
}

void SharedWriteBack::scan() {
  const Nanos now = store_.loop->now();
  uint32_t id = next_scanned_.value_or(0);
  const uint32_t end = std::min(scan_end_, id + kScannedPerStep);
  for (; id < end; ++id) {
    const IndexEntry& entry = store_.index[id];
    const bool is_visible = entry.has(IndexEntry::used) && !entry.has(IndexEntry::unlinked);
    if (!is_visible || was_shared_[id] || !is_wanted(id)) continue;
    if (store_.catalog->position_of(id).known()) {
      add_to_prompts(id, now);
    } else {
      documents_.objects.push_back({id, entry.generation});
      documents_.since = now;
    }
  }
  const bool has_found = !prompts_.empty() || !checkpoints_.empty() || !documents_.objects.empty();
  next_scanned_ = id;
  if (id == scan_end_ && !has_found) next_scanned_.reset();
  kick();
}

/// Of the objects that eviction would remove from their last local tier. In DRAM these are the
/// objects without an NVMe copy. An object that leaves for the quota of its namespace leaves all
/// tiers.
void SharedWriteBack::find_victims() {
  is_current_a_prompt_ = false;
  const bool is_nvme_scarce =
      store_.nvme->free_bytes() < store_.nvme->capacity_bytes() / kScarceShare;
  if (is_nvme_scarce) {
    for (const auto& [value, list] : store_.prices->nvme_lists()) add_victims(Tier::nvme, list);
  }
  for (const auto& [domain, holding] : store_.arena->holdings()) {
    const uint64_t free = holding.free + store_.arena->unowned_bytes();
    const bool is_scarce = free < std::max<uint64_t>(1, holding.capacity / kScarceShare);
    if (is_scarce) add_victims(Tier::dram, domain);
  }
  for (const NamespaceId ns : store_.quota->take_scarce()) {
    add_victims(kQuotaLists, static_cast<uint32_t>(ns));
  }
}

void SharedWriteBack::add_victims(Tier tier, uint32_t list) {
  if (is_current_a_prompt_) return;
  std::vector<uint32_t> ids;
  store_.policy->walk(tier, list, store_.loop->now(), [&ids](uint32_t id) {
    ids.push_back(id);
    using Visit = EvictionPolicy::Visit;
    return ids.size() < kVictimsSeenMax ? Visit::taken : Visit::stop;
  });
  for (const uint32_t id : ids) {
    const IndexEntry& entry = store_.index[id];
    const bool stays_on_nvme = tier == Tier::dram && entry.has(IndexEntry::on_nvme);
    if (stays_on_nvme || was_shared_[id] || !is_wanted(id)) continue;
    if (!store_.catalog->position_of(id).known()) {
      current_.push_back({id, entry.generation});
    } else if (current_.empty() && !store_.policy->units().unreachable(id)) {
      add_prompt(id);
      is_current_a_prompt_ = !current_.empty();
      if (is_current_a_prompt_) return;
    }
  }
}

bool SharedWriteBack::exists(const ObjectRef& object) const {
  return store_.index.same(object.id, object.generation) != nullptr;
}

bool SharedWriteBack::is_wanted(uint32_t id) const {
  const IndexEntry& entry = store_.index[id];
  const SharedTier& shared = *store_.shared;
  return shared.knows(entry.ns) && !shared.has(entry.ns, entry.key) &&
         !running_objects_.contains(id) && !shared.publishing(entry.ns, entry.key) &&
         is_reachable(store_, id) && !store_.checkpoints->replaced(id);
}

void SharedWriteBack::add_prompt(uint32_t end) {
  const PromptUnits& units = store_.policy->units();
  std::vector<ObjectRef> objects;  // the prompt's end first
  const auto add_unit = [&](uint32_t unit) {
    for (uint32_t id = units.first(unit); id != kNoEntry; id = units.next(id)) {
      if (is_wanted(id)) objects.push_back({id, store_.index[id].generation});
    }
  };
  uint32_t unit = units.of(end);
  if (unit != kNoEntry && units.is_checkpoint(unit)) {
    if (units.parent(unit) == kNoEntry) add_unit(unit);
    unit = units.parent(unit);
    uint32_t run = unit;
    for (uint32_t seen = 0; run != kNoEntry && seen < kUnitsOfWindowMax; ++seen) {
      for (const uint32_t checkpoint : units.checkpoints_at(run)) add_unit(checkpoint);
      run = units.parent(run);
    }
  }
  // To the prompt's beginning, because the write of an earlier file may have failed.
  for (; unit != kNoEntry; unit = units.parent(unit)) add_unit(unit);
  current_.insert(current_.end(), objects.rbegin(), objects.rend());
}

// Writing.

uint64_t SharedWriteBack::file_bytes_max() const {
  const uint64_t window = window_.bytes(store_.arena->capacity_bytes());
  return std::min({kFileBytesMax, window / kFilesPerWindowMin,
                   store_.shared->bytes_max() / kFilesPerCapacityMin});
}

void SharedWriteBack::write_file() {
  struct Progress {
    size_t left = 0;
    Status failure;
  };
  std::vector<uint32_t> ids;
  uint64_t bytes = 0;
  const uint64_t bytes_max = file_bytes_max();
  while (!current_.empty() && bytes < bytes_max && ids.size() < kSegmentObjectsMax) {
    const ObjectRef object = current_.front();
    current_.pop_front();
    if (!exists(object) && is_current_a_prompt_) {  // no prefix would reach the rest
      store_.metrics.shared.prompts_skipped.add();
      current_.clear();
    } else if (exists(object) && is_wanted(object.id)) {
      ids.push_back(object.id);
      running_objects_.insert(object.id);
      bytes += store_.index[object.id].stored_bytes();
    }
  }
  if (ids.empty()) return;
  ++running_files_;
  window_.begin(bytes);
  const auto progress = std::make_shared<Progress>(Progress{ids.size(), {}});
  store_.shared_publisher->share_together(
      ids, [this, progress, bytes, began = store_.loop->now()](uint32_t id, const Status& result) {
        running_objects_.erase(id);
        if (result.ok()) object_published(id);
        const bool has_left_node =
            result.code() == StatusCode::kAborted || result.code() == StatusCode::kDataLoss;
        if (!has_left_node) progress->failure.update(result);
        if (--progress->left == 0) file_written(bytes, began, progress->failure);
      });
}

void SharedWriteBack::object_published(uint32_t id) {
  was_shared_[id] = true;
  store_.metrics.shared.demotions.add();
  for (const std::shared_ptr<PublishPass>& pass : passes_) ++pass->objects;
}

void SharedWriteBack::file_written(uint64_t bytes, Nanos began, const Status& result) {
  --running_files_;
  window_.end(bytes, store_.loop->now() - began);
  if (result.ok()) return kick();
  fail_passes(result);
  store_.metrics.shared.prompts_skipped.add();
  current_.clear();
  rests_until_ = store_.loop->now() + kShareRest;
  if (finish_by_ && !is_stopped_) skip_all();
}
}  // namespace terrace
