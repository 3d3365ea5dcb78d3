#include "storage/maintenance/purger.h"

#include <algorithm>
#include <utility>

#include "base/system/log.h"
#include "storage/catalog/object_catalog.h"
#include "storage/placement/retention_table.h"
#include "storage/shared/medium/shared_purge.h"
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
  if (guard_.rules.encode() != saved) ++changes_;
  step_soon();
  return ok_status();
}

void Purger::learn(const PurgeLog& news) {
  if (!guard_.rules.learn(news, store_.catalog->last_generation(), guard_.clock_stamp())) return;
  ++changes_;
  step_soon();
}

void Purger::erase_now() {
  const bool by_age = std::ranges::any_of(
      guard_.owners(), [](const auto& each) { return each.second.max_age.count() > 0; });
  erasing_ = guard_.rules.in_stage(PurgeStage::erasing);
  if (erasing_.empty() && !by_age) return;
  for (next_id_ = 0; !erase_some(by_age);) {
  }
  guard_.rules.advance(std::exchange(erasing_, {}));
}

std::optional<PurgeProgress> Purger::progress(const Purge& purge) {
  PurgeProgress* const its = guard_.rules.progress(purge);
  if (its == nullptr) return std::nullopt;
  if (std::ranges::count(overwriting_, purge) > 0) {
    its->overwritten_bytes = overwriter_.written_bytes();
  }
  return *its;
}

void Purger::step_soon(Nanos pause) {
  if (!stopped_) store_.loop->arm(&timer_, store_.loop->now() + pause);
}

void Purger::step() {
  if (erasing_.empty() && guard_.rules.erasing()) {
    erasing_ = guard_.rules.in_stage(PurgeStage::erasing);
    next_id_ = 0;
  }
  if (!erasing_.empty()) {
    if (!erase_some(false)) return step_soon();
    end_stage(&erasing_, ok_status());
  }
  if (const Nanos pause = retry_at_ - store_.loop->now(); pause > Nanos(0)) {
    return step_soon(guard_.rules.erasing() ? Nanos(0) : pause);
  }
  if (in_shared_.empty()) begin_shared();
  if (!overwriting_.empty()) return;
  overwriting_ = guard_.rules.in_stage(PurgeStage::overwriting);
  if (overwriting_.empty()) return;
  overwriter_.run([this](const Status& result) {
    for (const Purge& purge : overwriting_) (void)progress(purge);
    end_stage(&overwriting_, result);
  });
}

void Purger::end_stage(std::vector<Purge>* purges, const Status& result) {
  const std::vector<Purge> ended = std::exchange(*purges, {});
  step_soon();
  if (result.ok()) {
    ++changes_;
    return guard_.rules.advance(ended);
  }
  retry_at_ = store_.loop->now() + kPurgeRetry;
  for (const Purge& purge : ended) {
    PurgeProgress* const its = guard_.rules.progress(purge);
    if (its == nullptr || !std::exchange(its->failure, result).ok()) continue;
    log_warning("event=purge_delayed tenant=\"{}\" number={} error=\"{}\"", purge.tenant,
                purge.number, result);
  }
}

// The node's own tiers. The saved purges erase an object again that a crash brings back, so no
// stage waits for the deletion of rows.

/// True: it has looked at all objects.
bool Purger::erase_some(bool by_age) {
  const uint32_t end = std::min(store_.index.ids_end(), next_id_ + kPurgerLooksMax);
  for (; next_id_ < end; ++next_id_) look_at(next_id_, by_age);
  return next_id_ == store_.index.ids_end();
}

void Purger::look_at(uint32_t id, bool by_age) {
  const IndexEntry& entry = store_.index[id];
  if (!entry.has(IndexEntry::used) || entry.has(IndexEntry::unlinked)) return;
  const NamespaceOwner* const owner = guard_.owner_of(entry.ns);
  if (owner == nullptr) return;
  const RetentionRecord plain;
  const RetentionRecord& kept = entry.has_retention ? *store_.retention->find(id) : plain;
  const PurgeIndex& purges = *guard_.rules.index();
  const Purge* const purge = purges.erases(owner->tags(kept, entry.retained), entry.generation);
  if (purge != nullptr) {
    PurgeProgress* const counts = guard_.rules.progress(*purge);
    ++counts->objects;
    counts->bytes += entry.logical_bytes;
  } else if (entry.retained) {
    const Purge* const sparing = purges.erases(owner->tags(kept), entry.generation);
    if (sparing != nullptr && std::ranges::binary_search(erasing_, *sparing)) {
      ++guard_.rules.progress(*sparing)->pinned;
    }
  }
  const bool too_old =
      by_age && owner->max_age.count() > 0 &&
      (kept.expires_s == 0 || kept.expires_s > unix_seconds() + owner->max_age.count());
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
  std::vector<SharedPurge::Target> targets;
  for (const auto& [ns, owner] : guard_.owners()) {
    if (!store_.shared->knows(ns)) continue;
    uint64_t newest = 0;
    bool overwrite = false;
    for (const Purge& purge : waiting) {
      if (!owner.concerns(purge)) continue;
      newest = std::max(newest, purge.number);
      overwrite |= purge.overwrite;
    }
    if (newest == 0) continue;
    if (store_.shared->publishes_before(ns, newest)) return step_soon(kPublishPoll);
    const auto selects = [its = owner, purges = guard_.rules.index()](const ObjectHints& hints,
                                                                      SharedGeneration copy) {
      return purges->forbids(its.tags(hints.kept.value_or(RetentionRecord())),
                             hints.purge_stamp.value_or(purge_stamp_at(copy.published_s())));
    };
    targets.push_back({*store_.shared->digest_of(ns), overwrite, selects});
  }
  in_shared_ = std::move(waiting);
  if (targets.empty()) return end_stage(&in_shared_, ok_status());
  shared_pass_ = std::make_shared<SharedPurge>(store_.shared->medium(), std::move(targets));
  step_shared();
}

void Purger::step_shared() {
  SharedCall call;
  call.priority = SharedPriority::background;
  if (std::ranges::any_of(in_shared_, &Purge::overwrite)) call.bytes = kObjectBytesMax;
  call.work = [pass = shared_pass_, clock = &store_.loop->clock(),
               time = Nanos(store_.config.shared_timeout) / 4] {
    return pass->step(*clock, clock->now() + time);
  };
  call.then = [this](const Status& result) {
    if (stopped_) return;
    if (!result.ok()) return end_stage(&in_shared_, result);
    for (const Purge& purge : in_shared_) {
      PurgeProgress* const its = guard_.rules.progress(purge);
      if (its != nullptr) its->shared_objects = shared_pass_->removed();
    }
    if (!shared_pass_->over()) return step_shared();
    // Other nodes remove copies too, which lookups must not report any more.
    store_.shared->list_again([this] { end_stage(&in_shared_, ok_status()); });
  };
  const Status started = store_.shared->calls().start(std::move(call));
  if (!started.ok()) end_stage(&in_shared_, started);
}
}  // namespace terrace
