#include "storage/maintenance/purger.h"

#include <algorithm>
#include <utility>

#include "base/system/log.h"
#include "storage/catalog/object_catalog.h"
#include "storage/placement/retention_table.h"
#include "storage/shared/passes/shared_purge.h"
#include "storage/shared/shared_tier.h"

namespace terrace {
namespace {
constexpr uint32_t kPurgerLooksMax = 1024;  // index entries in one step
constexpr Nanos kPurgeRetry = seconds(5);
constexpr Nanos kPublishPoll = milliseconds(10);
}  // namespace

void Purger::stop() {
  stopped_ = true;
  store_.loop->disarm(&timer_);
  overwriter_.stop();
}

Status Purger::restore(std::string_view saved) {
  TERRACE_ASSIGN_OR_RETURN(guard_.rules,
                           PurgeRules::decode(saved, store_.catalog->last_generation()));
  step_soon();
  return ok_status();
}

void Purger::learn(const PurgeLog& news) {
  const uint64_t generation = store_.catalog->last_generation(), stamp = guard_.clock_stamp();
  if (!guard_.rules.learn(news, generation, stamp)) return;
  if (on_change_) on_change_([=](PurgeRules* rules) { rules->learn(news, generation, stamp); });
  step_soon();
}

void Purger::advance(std::vector<Purge> purges) {
  guard_.rules.advance(purges);
  if (!on_change_ || purges.empty()) return;
  on_change_([purges = std::move(purges)](PurgeRules* rules) { rules->advance(purges); });
}

void Purger::limit_ages(PurgeGuard::MaxAges ages) {
  if (ages == guard_.max_ages) return;
  guard_.max_ages = std::move(ages);
  ages_changed_ = true;
  step_soon();
}

void Purger::postpone_overwriting(Nanos time) {
  overwrite_at_ = store_.loop->now() + time;
  step_soon();
}

void Purger::erase_now() {
  begin_erasing();
  while (next_id_ && !erase_some()) {
  }
}

std::optional<PurgeProgress> Purger::progress(const Purge& purge) {
  PurgeProgress* const its = guard_.rules.progress(purge);
  if (its == nullptr) return std::nullopt;
  if (std::ranges::binary_search(overwriting_, purge)) {
    its->overwritten_bytes = overwriter_.written_bytes();
  }
  return *its;
}

void Purger::step_soon(Nanos pause) {
  if (!stopped_) store_.loop->arm(&timer_, store_.loop->now() + pause);
}

void Purger::step() {
  if (!next_id_) begin_erasing();
  if (next_id_) {
    erase_some();
    return step_soon();
  }
  if (guard_.rules.pending() == 0) failure_ = ok_status();
  if (const Nanos pause = retry_at_ - store_.loop->now(); pause > Nanos(0)) return step_soon(pause);
  if (overwriting_.empty()) begin_overwriting();
  if (in_shared_.empty()) begin_shared();
}

void Purger::begin_overwriting() {
  if (const Nanos pause = overwrite_at_ - store_.loop->now(); pause > Nanos(0)) {
    return step_soon(pause);
  }
  // Purges that are about to need a pass share this one.
  if (std::ranges::any_of(guard_.rules.in_stage(PurgeStage::shared_tier), &Purge::overwrite) &&
      failure_.ok()) {
    return;
  }
  overwriting_ = guard_.rules.in_stage(PurgeStage::overwriting);
  if (overwriting_.empty()) return;
  overwriter_.run([this](const Status& result) {
    for (const Purge& purge : overwriting_) (void)progress(purge);
    end_stage(&overwriting_, result);
  });
}

void Purger::end_stage(std::vector<Purge>* purges, const Status& result) {
  std::vector<Purge> ended = std::exchange(*purges, {});
  step_soon();
  if (result.ok()) return advance(std::move(ended));
  if (std::exchange(failure_, result).ok()) {
    log_warning("event=purge_delayed tenant=\"{}\" number={} error=\"{}\"", ended.front().tenant,
                ended.front().number, result);
  }
  retry_at_ = store_.loop->now() + kPurgeRetry;
  for (const Purge& purge : ended) {
    PurgeProgress* const its = guard_.rules.progress(purge);
    if (its != nullptr) its->failure = result;
  }
}

// The node's own tiers. The saved purges erase an object again that a crash brings back, so no
// stage waits for the deletion of rows.

void Purger::begin_erasing() {
  erasing_ = guard_.rules.in_stage(PurgeStage::erasing);
  if (std::exchange(ages_changed_, false) || !erasing_.empty()) next_id_ = 0;
}

/// True: it has looked at all objects, and the pass has ended.
bool Purger::erase_some() {
  uint32_t id = next_id_.value_or(0);
  const uint32_t end = std::min(store_.index.ids_end(), id + kPurgerLooksMax);
  for (; id < end; ++id) look_at(id);
  next_id_ = id;
  if (id < store_.index.ids_end()) return false;
  next_id_.reset();
  advance(std::exchange(erasing_, {}));
  return true;
}

void Purger::look_at(uint32_t id) {
  const IndexEntry& entry = store_.index[id];
  if (!entry.has(IndexEntry::used) || entry.has(IndexEntry::unlinked)) return;
  const NamespaceOwner* const owner = guard_.owner_of(entry.ns);
  if (owner == nullptr) return;
  const RetentionRecord plain;
  const RetentionRecord& kept = entry.has_retention ? *store_.retention->find(id) : plain;
  const PurgeIndex& purges = *guard_.rules.index();
  const Purge* const purge = purges.erases(owner->tags(kept, entry.retained), entry.generation);
  if (purge != nullptr) {
    if (PurgeProgress* const counts = guard_.rules.progress(*purge); counts != nullptr) {
      ++counts->objects;
      counts->bytes += entry.logical_bytes;
    }
  } else if (entry.retained) {
    const Purge* const sparing = purges.erases(owner->tags(kept), entry.generation);
    const bool counts = sparing != nullptr && std::ranges::binary_search(erasing_, *sparing);
    if (PurgeProgress* const its = counts ? guard_.rules.progress(*sparing) : nullptr)
      ++its->pinned;
  }
  const bool too_old = purge == nullptr && store_.retention->limit_age(id);
  if (purge == nullptr && !too_old) return;
  if (entry.pins > 0 && store_.on_quarantine) store_.on_quarantine(entry.key);  // ends its views
  store_.catalog->log_removal(id, entry.resident != kNoEntry ? Tier::dram : Tier::nvme,
                              too_old ? RemovalReason::expired : RemovalReason::cleared, true);
  store_.catalog->unlink(id, false, nullptr);
}

// The shared tier.

void Purger::begin_shared() {
  std::vector<Purge> waiting = guard_.rules.in_stage(PurgeStage::shared_tier);
  if (waiting.empty()) return;
  if (!store_.shared->present()) return end_stage(&waiting, ok_status());
  const PurgeLog::Numbers newest = guard_.rules.log().newest();
  SharedPurge::Owners opened;
  for (const auto& [ns, owner] : guard_.owners()) {
    if (!store_.shared->knows(ns)) continue;
    const auto number = newest.find(owner.tenant);
    if (number != newest.end() && store_.shared->publishes_before(ns, number->second)) {
      return step_soon(kPublishPoll);
    }
    opened.emplace(*store_.shared->digest_of(ns), owner);
  }
  in_shared_ = std::move(waiting);
  // A pass can take hours, so it continues where it has failed.
  const bool resumes =
      shared_pass_ != nullptr && !shared_pass_->over() && shared_pass_->purges() == in_shared_;
  if (!resumes) {
    shared_pass_ =
        std::make_shared<SharedPurge>(store_.shared->medium(), in_shared_, std::move(opened));
    known_files_ = std::make_shared<const KnownFiles>(store_.shared->catalog().files());
  }
  step_shared();
}

void Purger::step_shared() {
  SharedCall call;
  call.priority = SharedPriority::background;
  // The last call of a step may overwrite a large file, or send several requests to a bucket.
  if (std::ranges::any_of(in_shared_, &Purge::overwrite) || store_.shared->medium()->copies()) {
    call.bytes = kObjectBytesMax;
  }
  const auto changes = std::make_shared<Manifest>();
  call.work = [pass = shared_pass_, known = known_files_, changes, clock = &store_.loop->clock(),
               time = Nanos(store_.config.shared_timeout) / 4] {
    Status stepped = pass->step(*clock, clock->now() + time);
    if (pass->over()) *changes = pass->changes(*known);
    return stepped;
  };
  call.then = [this, changes](const Status& result) {
    if (stopped_) return;
    // The thread of a late call may still use the pass.
    if (result.code() == StatusCode::kDeadlineExceeded) shared_pass_.reset();
    if (!result.ok()) return end_stage(&in_shared_, result);
    for (const Purge& purge : in_shared_) {
      PurgeProgress* const its = guard_.rules.progress(purge);
      if (its == nullptr) continue;
      its->shared_objects = shared_pass_->removed(purge);
      its->unowned_folder = shared_pass_->unowned_folder();
    }
    if (!shared_pass_->over()) return step_shared();
    known_files_.reset();
    store_.shared->record(*changes);
    store_.shared->write_manifest(nullptr);
    // Other nodes remove copies too, which lookups must not report any more.
    store_.shared->list_again([this] { end_stage(&in_shared_, ok_status()); });
  };
  const Status started = store_.shared->calls().start(std::move(call));
  if (!started.ok()) end_stage(&in_shared_, started);
}
}  // namespace terrace
