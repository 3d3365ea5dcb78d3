#include "storage/maintenance/reuse_stats_recorder.h"

#include <algorithm>
#include <memory>
#include <string>
#include <utility>

#include "base/system/log.h"
#include "storage/maintenance/reuse_stats_file.h"

namespace terrace {
namespace {
constexpr Nanos kStepEvery = milliseconds(1);
constexpr uint64_t kObjectsPerPatience = uint64_t{1} << 21;
constexpr Nanos kLookEvery = milliseconds(10);
/// The longest time between two runs that is taken into account, so that no clock overflows.
constexpr int64_t kLongestDownS = int64_t{10} * 365 * 24 * 3600;
}  // namespace

ReuseStatsRecorder::ReuseStatsRecorder(StoreParts& store)
    : store_(store), timer_([this] { tick(); }), workers_(store.loop, 1, "reuse-stats") {}

/// A running write owns all its data, so it can continue after the destruction.
ReuseStatsRecorder::~ReuseStatsRecorder() {
  store_.loop->disarm(&timer_);
  if (!workers_.idle()) workers_.give_up();
}

bool ReuseStatsRecorder::wanted() const {
  return store_.config.uses_period.count() > 0 && !store_.config.data_directory.empty();
}

void ReuseStatsRecorder::recall() {
  if (!wanted()) return;
  const Nanos begin = store_.loop->now();
  StatusOr<ReuseStatsFile> file = read_uses(store_.config.data_directory);
  Status taken = file.status();
  if (taken.code() == StatusCode::kNotFound) return;
  if (file.ok()) {
    const size_t objects = file->memory.objects.size();
    // If the wall clock was set back since then, the node counts as down for no time.
    const int64_t down_s = std::clamp<int64_t>(unix_seconds() - file->taken_s, 0, kLongestDownS);
    if (store_.policy->recall(std::move(file->memory), begin - seconds(down_s))) {
      store_.metrics.uses_recalled.set(objects);
      log_info("event=uses_recalled objects={} age_s={}", objects, down_s);
      return;
    }
    taken = error(StatusCode::kDataLoss, "of another model than this build's");
  }
  store_.metrics.uses_refused.add();
  log_warning("event=uses_refused why=\"{}\": what was learned of uses begins anew",
              taken.to_string());
}

void ReuseStatsRecorder::start() {
  stopped_ = false;
  arm();
}

void ReuseStatsRecorder::arm() {
  if (!stopped_ && wanted()) {
    store_.loop->arm(&timer_, store_.loop->now() + store_.config.uses_period);
  }
}

void ReuseStatsRecorder::stop() {
  if (std::exchange(stopped_, true) || !wanted()) return;
  last_ = true;
  if (scan_) store_.loop->arm(&timer_, store_.loop->now());  // without further pauses
  if (writing_) watch();
  if (!scan_ && !writing_) begin();
}

Nanos ReuseStatsRecorder::patience() const {
  const auto further = static_cast<int64_t>(store_.index.count() / kObjectsPerPatience);
  return store_.config.uses_patience * (1 + further);
}

/// Limits the time of a write that close() waits for.
void ReuseStatsRecorder::watch() {
  until_ = store_.loop->now() + patience();
  store_.loop->arm(&timer_, store_.loop->now() + kLookEvery);
}

void ReuseStatsRecorder::give_up() {
  workers_.give_up();
  writing_ = false;
  last_ = false;
  store_.metrics.uses_write_failures.add();
  log_warning(
      "event=uses_given_up patience_ms={}: a write of {}/{} does not end; it stays as it was",
      std::chrono::duration_cast<milliseconds>(patience()).count(), store_.config.data_directory,
      kReuseStatsFile);
}

void ReuseStatsRecorder::begin() {
  last_ = false;
  taken_s_ = unix_seconds();
  scan_.emplace(store_.loop->now());
  store_.loop->arm(&timer_, store_.loop->now());
}

void ReuseStatsRecorder::tick() {
  if (writing_) {
    if (store_.loop->now() >= until_) return give_up();
    store_.loop->arm(&timer_, store_.loop->now() + kLookEvery);
    return;
  }
  if (!scan_) return begin();
  std::optional<ReuseStats> memory = store_.policy->remember_step(&*scan_);
  if (!memory) {
    store_.loop->arm(&timer_, store_.loop->now() + (stopped_ ? Nanos(0) : kStepEvery));
    return;
  }
  scan_.reset();
  write(std::move(*memory));
}

void ReuseStatsRecorder::write(ReuseStats memory) {
  writing_ = true;
  const auto file = std::make_shared<ReuseStatsFile>(ReuseStatsFile{taken_s_, std::move(memory)});
  const auto result = std::make_shared<Status>();
  workers_.add(
      [file, result, directory = store_.config.data_directory] {
        *result = write_uses(directory, *file);
      },
      [this, result](const Status& began) { written(began.ok() ? *result : began); });
  if (stopped_) watch();
}

void ReuseStatsRecorder::written(const Status& result) {
  writing_ = false;
  store_.loop->disarm(&timer_);
  (result.ok() ? store_.metrics.uses_writes : store_.metrics.uses_write_failures).add();
  if (result.ok()) write_log_.over();
  if (!result.ok()) {
    write_log_.warning("event=uses_not_written why=\"{}\": a restart would know older ones",
                       result);
  }
  if (last_) return begin();
  arm();
}
}  // namespace terrace
