#include "storage/shared/shared_sweeper.h"

#include <utility>

#include "base/limits.h"
#include "storage/catalog/purge_guard.h"

namespace terrace {

/// One thread uses it at a time. After a late call only the thread of that call may use it.
struct SharedSweeper::Pass {
  std::unique_ptr<SharedSweep> sweep;
  SweepResult result;  // copied after each step
  bool over = false;
  Manifest changes;   // of the last step
  bool full = false;  // it makes room, as SweepOptions::full
  bool only_evicts = false;
};

SharedSweeper::SharedSweeper(StoreParts& store) : store_(store), timer_([this] { begin(); }) {}

SharedSweeper::~SharedSweeper() {
  store_.loop->disarm(&timer_);
}

void SharedSweeper::start() {
  if (!store_.shared->present()) return;
  stopped_ = false;
  store_.shared->on_sweep_need([this](SweepNeed need) { hurry(need); });
  wait();
}

void SharedSweeper::hurry(SweepNeed need) {
  if (need == SweepNeed::over_capacity) return evict();
  (need == SweepNeed::full ? refused_ : repairs_) = true;
  const bool may_begin = may_hurry_ || need == SweepNeed::repair;
  if (!stopped_ && !running_ && may_begin) store_.loop->arm(&timer_, store_.loop->now());
}

SweepOptions SharedSweeper::options() const {
  SweepOptions options;
  options.bytes_max = store_.shared->bytes_max();
  options.grace = store_.config.shared_grace;
  options.lease = 3 * Nanos(store_.config.shared_sweep_period);
  options.step = Nanos(store_.config.shared_timeout) / 4;
  options.max_ages = store_.purges->max_ages;
  return options;
}

void SharedSweeper::evict() {
  if (stopped_ || evicting_ || store_.loop->now() < evicts_after_) return;
  evicting_ = true;
  SweepOptions of_pass = options();
  of_pass.only_evicts = true;
  const auto pass = std::make_shared<Pass>();
  pass->only_evicts = true;
  pass->sweep = std::make_unique<SharedSweep>(store_.shared->medium(), of_pass, std::nullopt,
                                              &store_.loop->clock());
  store_.shared->write_manifest([this, pass](const Status&) { go_on(pass); });
}

void SharedSweeper::stop() {
  stopped_ = true;
  store_.loop->disarm(&timer_);
  if (lease_ == nullptr) return;
  // Release the lease, so that another node does not have to wait until it expires.
  SharedCall call;
  call.work = [medium = store_.shared->medium(), lease = std::exchange(lease_, nullptr)] {
    release_lease(medium.get(), *lease);
    return ok_status();
  };
  call.then = [](const Status&) {};
  (void)store_.shared->calls().start(std::move(call));
}

void SharedSweeper::wait() {
  running_ = false;
  store_.metrics.shared.sweeper.set(lease_ != nullptr ? 1 : 0);
  const Nanos pause = repairs_ ? Nanos(0) : store_.config.shared_sweep_period;
  if (!stopped_) store_.loop->arm(&timer_, store_.loop->now() + pause);
}

void SharedSweeper::begin() {
  if (stopped_) return;
  running_ = true;
  if (!refused_) {
    waited_ = false;
    may_hurry_ = true;
    store_.shared->forget_shortage();
  }
  const bool repairs = std::exchange(repairs_, false);
  if (lease_ != nullptr) return pass(*lease_);
  // The damaged manifest is gone, so the elected node would not notice it before its next pass.
  repairs ? pass(std::nullopt) : claim();
}

void SharedSweeper::pass(std::optional<SharedLease> lease) {
  const auto pass = std::make_shared<Pass>();
  pass->full = std::exchange(refused_, false);
  SweepOptions of_pass = options();
  of_pass.full = pass->full;
  pass->sweep = std::make_unique<SharedSweep>(store_.shared->medium(), of_pass, std::move(lease),
                                              &store_.loop->clock());
  store_.shared->write_manifest([this, pass](const Status&) { go_on(pass); });
}

void SharedSweeper::claim() {
  const auto claimed = std::make_shared<SharedLease>();
  const auto seen = std::make_shared<LeaseSight>(seen_);
  SharedCall call;
  call.priority = SharedPriority::background;
  call.work = [medium = store_.shared->medium(), claimed, seen, clock = &store_.loop->clock(),
               ttl = 3 * Nanos(store_.config.shared_sweep_period)]() -> Status {
    TERRACE_ASSIGN_OR_RETURN(*claimed,
                             claim_lease(medium.get(), kSweeperLease, ttl, *clock, seen.get()));
    return ok_status();
  };
  call.then = [this, claimed, seen](const Status& result) {
    if (result.ok()) {
      lease_ = claimed;
      elections_log_.add(LogLevel::info, "event=shared_sweeper token={}", claimed->token);
      return begin();
    }
    const bool other = result.code() == StatusCode::kAborted;
    if (other) seen_ = *seen;
    // A full medium may have no room for the lease.
    const bool alone = result.code() == StatusCode::kResourceExhausted || (other && waited_);
    if (refused_ && alone && !stopped_) return pass(std::nullopt);
    waited_ = refused_;
    may_hurry_ = false;
    refused_ = false;
    wait();
  };
  if (!store_.shared->calls().start(std::move(call)).ok()) wait();
}

void SharedSweeper::go_on(const std::shared_ptr<Pass>& pass) {
  if (stopped_) return;
  SharedCall call;
  call.priority = SharedPriority::background;
  // A step starts no call late. But its last move may copy a large object, and a listing may have
  // many pages.
  if (store_.shared->medium()->copies()) call.bytes = kObjectBytesMax;
  call.bytes += store_.shared->manifest_bytes();
  call.work = [pass] {
    Status result = pass->sweep->step();
    pass->changes = pass->sweep->take_changes();
    pass->result = pass->sweep->result();
    pass->over = pass->sweep->over();
    return result;
  };
  call.then = [this, pass](const Status& result) { stepped(pass, result); };
  if (!store_.shared->calls().start(std::move(call)).ok()) {
    store_.metrics.shared.sweep_failures.add();
    ended(*pass);
  }
}

void SharedSweeper::ended(const Pass& pass) {
  if (!pass.only_evicts) return wait();
  evicting_ = false;
}

void SharedSweeper::stepped(const std::shared_ptr<Pass>& pass, const Status& result) {
  SharedMetrics& metrics = store_.metrics.shared;
  if (result.code() == StatusCode::kDeadlineExceeded) {
    // The thread may still run the step, so the result of the pass is unknown.
    metrics.sweep_failures.add();
    return ended(*pass);
  }
  store_.shared->record(pass->changes);
  if (!pass->changes.empty()) store_.shared->write_manifest(nullptr);
  if (result.ok() && !pass->over) return go_on(pass);
  const SweepResult& done = pass->result;
  if (pass->only_evicts && done.swept_objects == 0) {
    // Another node was faster, or durable objects fill the tier.
    store_.shared->read_manifests(nullptr);
    const bool is_in_vain = !result.ok() || done.bytes_left > store_.shared->bytes_max();
    if (is_in_vain) evicts_after_ = store_.loop->now() + store_.config.shared_sweep_period;
  }
  if (done.errors > 0) {
    errors_log_.warning("event=shared_sweep_errors count={} last=\"{}\"", done.errors,
                        done.last_error);
  }
  if (pass->full && result.ok()) {
    may_hurry_ = done.swept_objects + done.trash_emptied > 0;
    if (may_hurry_) store_.shared->forget_shortage();
  }
  metrics.swept_objects.add(done.swept_objects);
  metrics.swept_bytes.add(done.swept_bytes);
  metrics.files_added.add(done.files_added);
  metrics.quarantined.add(done.files_quarantined);
  metrics.trash_emptied.add(done.trash_emptied);
  metrics.leftovers_removed.add(done.leftovers_removed);
  if (result.ok() && pass->only_evicts) {
    metrics.early_evictions.add();
  } else if (result.ok()) {
    metrics.sweeps.add();
    metrics.directory_bytes.set(done.bytes - done.swept_bytes);
    metrics.directory_objects.set(done.objects - done.swept_objects);
  } else if (result.code() == StatusCode::kAborted) {
    metrics.sweeps_lost.add();
    lease_.reset();
  } else {
    metrics.sweep_failures.add();
  }
  ended(*pass);
}
}  // namespace terrace
