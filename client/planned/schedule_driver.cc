#include "client/planned/schedule_driver.h"

#include <algorithm>
#include <utility>

namespace terrace {
namespace {
bool still_runs(const StatusOr<Completion>& waited) {
  return !waited.ok() && waited.status().code() == StatusCode::kDeadlineExceeded;
}
}  // namespace

ScheduleDriver::ScheduleDriver(Client* client, const Clock* clock, const ChosenPlan& chosen)
    : client_(client),
      clock_(clock == nullptr ? system_clock_ : *clock),
      began_(clock_.now()),
      chunk_tokens_(chosen.options.chunk_tokens),
      schedule_(chosen.options, began_) {
  report_.plan = chosen.plan;
}

bool ScheduleDriver::carry_out(const LoadAction& action) {
  if (action.kind == LoadAction::Kind::fetch) {
    start(action.first, action.end);
  } else if (action.kind == LoadAction::Kind::give_up) {
    give_up(&*std::ranges::find(fetches_, action.first, &Fetch::first));
  } else {
    return false;
  }
  return true;
}

void ScheduleDriver::start(uint32_t first, uint32_t end) {
  Fetch& fetch = fetches_.emplace_back();
  fetch.first = first;
  fetch.end = end;
  const StatusOr<OpId> op = submit(&fetch);
  fetch.began = clock_.now();
  if (!op.ok()) return ended(fetch, op.status());
  fetch.op = *op;
}

void ScheduleDriver::await(const Fetch& fetch, milliseconds time) {
  StatusOr<Completion> done = client_->wait(fetch.op, time);
  if (!still_runs(done)) ended(fetch, std::move(done));
}

void ScheduleDriver::look() {
  for (auto next = fetches_.begin(); next != fetches_.end();) await(*next++, milliseconds(0));
  // After the ends, because the link was busy only until each of them.
  for (const Fetch& fetch : fetches_) schedule_.arrived(fetch.first, share(fetch), clock_.now());
}

void ScheduleDriver::give_up(Fetch* fetch) {
  constexpr milliseconds kOneWait{1'000};  // a cancelled fetch ends at once
  fetch->given_up = true;
  client_->cancel(fetch->op);
  StatusOr<Completion> done = client_->wait(fetch->op, kOneWait);
  while (still_runs(done)) done = client_->wait(fetch->op, kOneWait);
  ended(*fetch, std::move(done));
}

void ScheduleDriver::ended(const Fetch& fetch, StatusOr<Completion> result) {
  const Nanos at = result.ok() ? fetch.began + result->elapsed : Nanos(clock_.now());
  Completion done;
  done.status = result.status();
  if (result.ok()) done = *std::move(result);
  if (done.status.code() != StatusCode::kCancelled) report_.status.update(done.status);
  report_.bytes += done.bytes;
  const std::optional<std::vector<bool>> loaded = loaded_by(fetch, done);
  const uint32_t first = fetch.first, end = fetch.end;
  fetches_.remove_if([first](const Fetch& each) { return each.first == first; });
  if (!loaded) return start(first, end);  // the schedule takes both fetches for one
  for (const bool whole : *loaded) ++(whole ? report_.loaded : report_.given_up);
  schedule_.ended(first, *loaded, at);
}

void ScheduleDriver::stop() {
  schedule_.cancel();
  while (!fetches_.empty()) give_up(&fetches_.front());
}

void ScheduleDriver::report_speed() const {
  client_->report_compute(
      uint64_t{schedule_.alone_chunks()} * chunk_tokens_,
      std::chrono::duration_cast<Nanos>(std::chrono::duration<double>(schedule_.alone_seconds())));
}
}  // namespace terrace
