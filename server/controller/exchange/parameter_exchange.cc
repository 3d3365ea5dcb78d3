#include "server/controller/exchange/parameter_exchange.h"

#include <algorithm>
#include <utility>

#include "base/system/prng.h"
#include "base/system/thread_name.h"
#include "server/controller/exchange/fleet_lead.h"
#include "server/controller/parameters/parameter_changes.h"
#include "server/controller/parameters/parameter_message.h"

namespace terrace {
namespace {
constexpr seconds kStoreSilenceMax{30};

Status nobody_leads() {
  return error(StatusCode::kUnavailable, "no controller leads at the moment");
}
}  // namespace

ParameterExchange::ParameterExchange(StateStore* store, const Clock* clock, Nanos merge_period,
                                     Nanos check_period)
    : store_(store),
      clock_(clock),
      merge_period_(merge_period),
      check_period_(check_period),
      stored_at_(clock->now() - merge_period),
      store_answered_at_(clock->now() - check_period),
      thread_([this] { run(); }) {}

ParameterExchange::~ParameterExchange() {
  stop();
}

void ParameterExchange::stop() {
  {
    const std::lock_guard lock(mutex_);
    stopping_ = true;
  }
  changed_.notify_all();
  if (thread_.joinable()) thread_.join();
}

StatusOr<ParameterExchange::Answer> ParameterExchange::exchange(NodeReport report, Nanos timeout) {
  const std::string node = report.node;
  std::future<StatusOr<Answer>> answer;
  {
    const std::lock_guard lock(mutex_);
    const uint64_t term = store_->term();
    if (term == 0) {
      Answer other{nullptr, false, store_->leader()};
      if (other.leader.empty()) return nobody_leads();
      return other;
    }
    NodeRecord& record = nodes_.seen(node, clock_->now());
    if (report.changes.steps.empty() && newest_ != nullptr && newest_term_ == term) {
      record.version = newest_->version;
      return Answer{newest_, false, {}};
    }
    if (stopping_) return error(StatusCode::kUnavailable, "the controller stops");
    waiting_.push_back({std::move(report), {}});
    answer = waiting_.back().answer.get_future();
  }
  changed_.notify_all();
  if (answer.wait_for(timeout) != std::future_status::ready) {
    return error(StatusCode::kDeadlineExceeded, "the parameters were not stored in time");
  }
  StatusOr<Answer> result = answer.get();
  if (result.ok() && result->newest != nullptr) {
    const std::lock_guard lock(mutex_);
    nodes_.seen(node, clock_->now()).version = result->newest->version;
  }
  return result;
}

double ParameterExchange::pool_lead(const std::string& node, double lead) {
  const std::lock_guard lock(mutex_);
  const Nanos now = clock_->now();
  nodes_.seen(node, now).lead = lead;
  if (now >= fleet_lead_until_) {
    fleet_lead_ = fleet_lead(nodes_.all(), now);
    fleet_lead_until_ = now + merge_period_;
  }
  return fleet_lead_;
}

ParameterExchange::Overview ParameterExchange::overview() const {
  const std::lock_guard lock(mutex_);
  Overview now{store_->term() != 0, newest_, nodes_.all(), store_failures_, store_status_};
  const Nanos silence = clock_->now() - store_answered_at_;
  if (check_period_ > Nanos(0) && silence > check_period_ + kStoreSilenceMax) {
    now.store = error(StatusCode::kUnavailable, store_->name() + " has not answered for " +
                                                    std::to_string(silence / seconds(1)) + " s");
  }
  return now;
}

void ParameterExchange::run() {
  name_this_thread("merge-reports");
  std::unique_lock lock(mutex_);
  while (!stopping_) {
    const Nanos now = clock_->now();
    const Nanos idle = now + std::chrono::hours(1);
    const Nanos merge_at = waiting_.empty() ? idle : stored_at_ + merge_period_;
    const Nanos check_at = check_period_ == Nanos(0) ? idle : store_answered_at_ + check_period_;
    const Nanos due = std::min(merge_at, check_at);
    if (now < due) {
      changed_.wait_for(lock, due - now);
      continue;
    }
    Waitings taken = now >= merge_at ? std::exchange(waiting_, {}) : Waitings();
    lock.unlock();
    if (!taken.empty()) {
      answer_all(std::move(taken));
    } else {
      check_store();
    }
    lock.lock();
  }
  for (Waiting& each : waiting_) {
    each.answer.set_value(error(StatusCode::kUnavailable, "the controller stops"));
  }
}

/// Without this, a store that fails or recovers would be noticed only with a report. A follower
/// gets none, and neither does a controller that a load balancer has dropped for its health.
void ParameterExchange::check_store() {
  const Status checked = store_->check();
  const uint64_t term = store_->term();
  if (!checked.ok() || term == 0 || has_loaded(term)) return note_store(checked);
  (void)take_over(term);  // notes its result
}

bool ParameterExchange::has_loaded(uint64_t term) const {
  return fleet_ != nullptr && term == term_ && !in_doubt_;
}

void ParameterExchange::answer_all(Waitings waiting) {
  if (const Status ready = take_over(store_->term()); !ready.ok()) {
    for (Waiting& each : waiting) each.answer.set_value(ready);
    return;
  }
  FleetState next = fleet_->next();
  Waitings merged;
  for (Waiting& each : waiting) {
    std::optional<StatusOr<Answer>> other = merge_one(std::move(each.report), &next);
    if (other) {
      each.answer.set_value(*std::move(other));
    } else {
      merged.push_back(std::move(each));
    }
  }
  if (merged.empty()) return;
  const Status stored = publish(std::move(next));
  for (Waiting& each : merged) {
    if (stored.ok()) {
      each.answer.set_value(Answer{newest_, false, {}});  // only this thread changes it
    } else {
      each.answer.set_value(stored);
    }
  }
}

Status ParameterExchange::take_over(uint64_t term) {
  if (term == 0) return nobody_leads();
  if (has_loaded(term)) return ok_status();
  StatusOr<FleetState> loaded = load();
  note_store(loaded.status());
  if (!loaded.ok()) return loaded.status();
  if (fleet_ == nullptr || fleet_->newest() != *loaded) {
    fleet_ = std::make_unique<FleetParameters>(*std::move(loaded));
  }
  in_doubt_ = false;
  term_ = term;
  const FleetState& newest = fleet_->newest();
  log_info("event=parameters_loaded store=\"{}\" series={} version={}", store_->name(),
           newest.version.series, newest.version.number);
  const std::lock_guard lock(mutex_);
  newest_ = std::make_shared<const FleetState>(newest);
  newest_term_ = term;
  return ok_status();
}

/// Without stored parameters, the nodes will tell what they know.
StatusOr<FleetState> ParameterExchange::load() {
  StatusOr<std::string> bytes = store_->load(StoredPart::parameters);
  Status status = bytes.status();
  if (bytes.ok()) {
    StatusOr<FleetState> state = state_of(*bytes);
    if (state.ok()) return state;
    status = state.status();
  }
  if (status.code() == StatusCode::kDataLoss) {
    TERRACE_ASSIGN_OR_RETURN(const std::string aside, store_->set_aside(StoredPart::parameters));
    log_error("event=parameters_damaged store=\"{}\" moved_to=\"{}\" error=\"{}\"", store_->name(),
              aside, status);
  } else if (status.code() != StatusCode::kNotFound) {
    return status;
  }
  FleetState empty;
  while (empty.version.series == 0) {
    secure_random(std::as_writable_bytes(std::span(&empty.version.series, 1)));
  }
  return empty;
}

std::optional<StatusOr<ParameterExchange::Answer>> ParameterExchange::merge_one(NodeReport report,
                                                                                FleetState* next) {
  if (report.changes.steps.empty()) return Answer{newest_, false, {}};
  if (fleet_->needs_beginning(report) && !report.beginning) return Answer{nullptr, true, {}};
  const std::string node = report.node;
  const FleetParameters::Merged merged = fleet_->merge(std::move(report), next);
  count(node, merged);
  if (merged.status.ok()) return std::nullopt;
  return merged.status;
}

void ParameterExchange::count(const std::string& node, const FleetParameters::Merged& merged) {
  if (!merged.status.ok()) {
    refusals_.warning("event=report_refused node=\"{}\" error=\"{}\"", node, merged.status);
  } else if (merged.clipped) {
    clips_.warning("event=report_clipped node=\"{}\" reason=\"learned far more than the others\"",
                   node);
  }
  const std::lock_guard lock(mutex_);
  NodeRecord& record = nodes_.seen(node, clock_->now());
  if (!merged.status.ok()) {
    ++record.refused;
    record.refusal = merged.status.message();
    return;
  }
  ++record.merged;
  if (merged.clipped) ++record.clipped;
}

Status ParameterExchange::publish(FleetState next) {
  const Status stored = store_->save(StoredPart::parameters, to_bytes(next));
  note_store(stored);
  stored_at_ = clock_->now();
  if (!stored.ok()) {
    in_doubt_ = true;
    return error(StatusCode::kUnavailable, stored.message());
  }
  const auto newest = std::make_shared<const FleetState>(next);
  fleet_->publish(std::move(next));
  const std::lock_guard lock(mutex_);
  newest_ = newest;
  newest_term_ = term_;
  return ok_status();
}

void ParameterExchange::note_store(const Status& status) {
  if (status.ok()) {
    store_faults_.over();
  } else {
    store_faults_.warning("event=parameter_store_failed store=\"{}\" error=\"{}\"", store_->name(),
                          status);
  }
  const std::lock_guard lock(mutex_);
  store_status_ = status;
  store_answered_at_ = clock_->now();
  if (!status.ok()) ++store_failures_;
}
}  // namespace terrace
