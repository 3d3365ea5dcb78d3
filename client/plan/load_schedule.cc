#include "client/plan/load_schedule.h"

#include <algorithm>
#include <utility>

#include "base/check.h"

namespace terrace {
namespace {

using Kind = LoadAction::Kind;

constexpr double kNoSpeed = 1e12;    // seconds: longer than anything that is expected
constexpr size_t kFetchesMax = 8;    // in flight
constexpr uint8_t kAttemptsMax = 3;  // to load a chunk
// A change must bring the end forward by this factor, because expectations are not exact.
constexpr double kSooner = 0.9;
constexpr double kSilentLayers = 1.5;  // no progress for the time of so many is still normal
// The bytes in flight last for so many steps of the engine, because fetches start between steps.
constexpr double kStepsInFlight = 1.5;
// The rate is that of the last few steps, to follow a node that becomes slow.
constexpr double kStepsMeasured = 2.5;
// What is expected of the link counts as much as so many loaded steps. Less for a short prompt,
// which would be loaded before the expectation is corrected.
constexpr double kExpectedSteps = 0.5;
constexpr double kExpectedShare = 0.03;  // of the chunks

double seconds_between(Nanos begin, Nanos end) {
  return static_cast<double>((end - begin).count()) * 1e-9;
}
}  // namespace

LoadSchedule::LoadSchedule(LoadScheduleOptions options, Nanos now)
    : options_(std::move(options)),
      chunks_(options_.loadable.size(), Chunk::open),
      attempts_(options_.loadable.size()),
      now_(now),
      step_began_(now),
      rate_until_(now) {
  TERRACE_CHECK(options_.step_chunks > 0 && options_.fetch_chunks > 0 && options_.layers > 0);
  front_ = whole_until_ = std::min(options_.ready, size());
  options_.end = std::clamp(options_.end, front_, size());
  std::fill_n(chunks_.begin(), front_, Chunk::computed);
  // Written so that no number becomes a long time.
  const double chunk = options_.chunk_seconds < kNoSpeed ? options_.chunk_seconds : kNoSpeed;
  rate_chunks_ =
      std::min(kExpectedSteps * options_.step_chunks, kExpectedShare * std::max(options_.end, 1U));
  rate_seconds_ = rate_chunks_ * std::max(chunk, 1e-9);
  all_chunks_ = rate_chunks_;
  all_seconds_ = rate_seconds_;
  speed_known_ = options_.prefill.known();
  steps_took_ = steps_expected_ = 1e-9;
  steps_took_ = steps_expected_ = std::max(step_seconds(), 1e-9);
  whole_ = starts_whole();
}

/// Whether one load of all chunks is so short that the engine waits for it.
bool LoadSchedule::starts_whole() const {
  const auto end = options_.loadable.begin() + options_.end;
  const auto begin = options_.loadable.begin() + front_;
  if (begin == end || std::find(begin, end, false) != end) return false;
  if (!options_.token_split || options_.from_inputs > 0) return true;
  return speed_known_ &&
         load_seconds(options_.end - front_) <= kWaitShare / 2 * compute_all_seconds();
}

double LoadSchedule::compute_seconds(uint64_t first_token, uint64_t end_token) const {
  const double expected =
      options_.prefill.of_range(static_cast<double>(first_token), static_cast<double>(end_token));
  return expected * std::clamp(steps_took_ / steps_expected_, 0.125, 8.0);
}

double LoadSchedule::chunks_seconds(uint32_t first, uint32_t end) const {
  if (first >= end) return 0;
  if (!options_.prefill.known()) return kNoSpeed;
  return compute_seconds(uint64_t{first} * options_.chunk_tokens,
                         uint64_t{end} * options_.chunk_tokens);
}

/// To compute the chunks before `end` that are neither ready nor loading.
double LoadSchedule::open_seconds(uint32_t end) const {
  double total = 0;
  for (uint32_t first = front_; first < end; ++first) {
    if (chunks_[first] != Chunk::open) continue;
    const uint32_t begin = first;
    while (first < end && chunks_[first] == Chunk::open) ++first;
    total += chunks_seconds(begin, first);
  }
  return total;
}

/// Of the engine's next step. 0: unknown.
double LoadSchedule::step_seconds() const {
  return options_.prefill.known() ? chunks_seconds(front_, front_ + options_.step_chunks) : 0;
}

/// The most chunks of the engine's next step.
uint32_t LoadSchedule::chunks_of_step() const {
  if (!options_.long_steps || !options_.prefill.known()) return options_.step_chunks;
  if (fetches_.empty()) return size();
  const double steps = seconds_in_flight() / 2 / step_seconds();
  return static_cast<uint32_t>(
      std::min<double>(std::max(steps, 1.0) * options_.step_chunks, size()));
}

double LoadSchedule::chunks_in_flight() const {
  double chunks = 0;
  for (const Fetch& fetch : fetches_) chunks += fetch.left();
  return chunks;
}

/// A fetch may show no progress within a run. So many chunks of it should have arrived by now.
double LoadSchedule::unseen_chunks() const {
  const double most = std::min<double>(options_.run_chunks, chunks_in_flight()) - 1;
  return most > 0 ? std::min(most, silent_seconds() / options_.chunk_seconds) : 0;
}

double LoadSchedule::silent_seconds() const {
  return seconds_between(progress_at_, now_);
}

/// Counts the time during which fetches were in flight.
void LoadSchedule::in_flight_until(Nanos until) {
  if (until <= rate_until_) return;
  rate_seconds_ += seconds_between(rate_until_, until);
  all_seconds_ += seconds_between(rate_until_, until);
  rate_until_ = until;
}

/// Where a step of chunks takes longer to load than to compute, the rate is that of a few loads.
void LoadSchedule::limit_rate_period() {
  const double step_load =
      std::max(options_.step_chunks, options_.run_chunks) * all_seconds_ / all_chunks_;
  const double period = kStepsMeasured * std::max(step_seconds(), step_load);
  if (rate_seconds_ <= period) return;
  rate_chunks_ = std::max(rate_chunks_ * period / rate_seconds_, 1e-9);
  rate_seconds_ = period;
}

void LoadSchedule::arrived(uint32_t first, double share, Nanos now) {
  pass(now);
  in_flight_until(now_);
  for (Fetch& fetch : fetches_) {
    if (fetch.first != first || !(share > fetch.share)) continue;
    const double before = fetch.left();
    fetch.share = std::min(share, 1.0);
    count_chunks(before - fetch.left());
    progress_at_ = now_;
  }
}

void LoadSchedule::ended(uint32_t first, const std::vector<bool>& loaded, Nanos at) {
  const auto found = std::find_if(fetches_.begin(), fetches_.end(),
                                  [first](const Fetch& fetch) { return fetch.first == first; });
  TERRACE_CHECK(found != fetches_.end());
  const Fetch fetch = *found;
  fetches_.erase(found);
  in_flight_until(std::min(at, now_));
  double complete = 0;
  for (uint32_t i = fetch.first; i < fetch.end; ++i) {
    const bool whole = i - fetch.first < loaded.size() && loaded[i - fetch.first];
    chunks_[i] = whole ? Chunk::loaded : Chunk::open;
    if (!whole && !fetch.given_up) options_.loadable[i] = false;  // it failed
    if (!whole) continue;
    progress_at_ = std::max(progress_at_, std::min(at, now_));
    ++complete;
    if (options_.prefill.known()) saved_ += chunks_seconds(i, i + 1);
  }
  count_chunks(std::max(complete - fetch.share * (fetch.end - fetch.first), 0.0));
}

void LoadSchedule::computed(Nanos now) {
  pass(now);
  waited_here_ = 0;
  const LoadAction step = std::exchange(step_, LoadAction{});
  if (step.kind != Kind::compute) return;
  std::fill(chunks_.begin() + step.first, chunks_.begin() + step.end, Chunk::computed);
  const double took = seconds_between(step_began_, now_);
  const double first = static_cast<double>(uint64_t{step.first} * options_.chunk_tokens);
  const double end = static_cast<double>(uint64_t{step.end} * options_.chunk_tokens);
  if (speed_known_) {
    steps_took_ += took;
    steps_expected_ += options_.prefill.of_range(first, end);
  }
  if (alone_chunks_ != step.first) return;
  alone_chunks_ = step.end;
  alone_seconds_ += took;
  const PrefillTime::Point point{end, std::max(alone_seconds_, 1e-9)};
  if (!speed_known_) options_.prefill = PrefillTime({&point, 1});
}

/// The end of the last chunk that is loaded or loading.
uint32_t LoadSchedule::tail() const {
  uint32_t tail = options_.end;
  while (tail > front_ && (chunks_[tail - 1] == Chunk::open)) --tail;
  return std::max(tail, front_);
}

bool LoadSchedule::can_load(uint32_t chunk) const {
  return chunks_[chunk] == Chunk::open && options_.loadable[chunk] &&
         attempts_[chunk] < kAttemptsMax;
}

/// Whether the chunk only waits for a free fetch, on a link so fast that the engine waits for it.
bool LoadSchedule::loads_soon(uint32_t chunk) const {
  return options_.long_steps && !late_ && fetches_.size() >= kFetchesMax && can_load(chunk) &&
         load_seconds(options_.end - front_) <= kWaitShare / 2 * compute_all_seconds();
}

/// Whether these chunks arrive before the engine could have computed all up to them.
bool LoadSchedule::worth_fetching(uint32_t first, uint32_t end) const {
  // Without a known speed, the engine computes its first step in any case.
  if (!options_.prefill.known()) return first >= front_ + options_.step_chunks;
  const double arrival =
      seconds_in_flight() + load_seconds(end - first + first % options_.run_chunks);
  // After a fetch was late, the engine must not have to wait for the next one.
  return arrival < kSooner * open_seconds(late_ ? first : std::max(end, tail()));
}

/// The last chunks that can still be loaded, as many as arrive during one step of the engine.
bool LoadSchedule::next_fetch(LoadAction* fetch) const {
  if (cancelled_ || !options_.token_split || fetches_.size() >= kFetchesMax) return false;
  const double step = step_seconds();
  if (fetches_.size() >= 2 && seconds_in_flight() >= kStepsInFlight * step) return false;
  uint32_t end = options_.end;
  while (end > front_ && !can_load(end - 1)) --end;
  if (end <= front_) return false;
  const uint32_t unit = options_.long_steps ? (options_.step_chunks + 3) / 4 : options_.step_chunks;
  // Small ones where loading and computing will meet, so that little is given up there.
  const double in_a_step = std::min(step / load_seconds(1), (end - front_) / 4.0);
  const uint32_t most =
      std::min(options_.fetch_chunks, std::max(unit, static_cast<uint32_t>(in_a_step)));
  const auto first_of = [&](uint32_t chunks) {
    uint32_t first = end - 1;
    while (first > front_ && (end - first < chunks || first % options_.run_chunks != 0) &&
           can_load(first - 1)) {
      --first;
    }
    return first;
  };
  uint32_t first = first_of(most);
  if (!worth_fetching(first, end)) first = first_of(std::min(unit, most));
  if (!worth_fetching(first, end)) return false;
  *fetch = {Kind::fetch, first, end};
  return true;
}

LoadSchedule::Fetch* LoadSchedule::first_fetch() {
  return &*std::min_element(fetches_.begin(), fetches_.end(),
                            [](const Fetch& a, const Fetch& b) { return a.first < b.first; });
}

/// To load a chunk: as expected, or longer as measured up to the last progress. A fetch shows its
/// progress in whole layers, so between two of them the rate looks too low, by up to a half.
double LoadSchedule::steady_chunk_seconds() const {
  return std::max((all_seconds_ - silent_seconds()) / all_chunks_, options_.chunk_seconds);
}

/// How long the fetches in flight may be silent although they are about as fast as expected.
double LoadSchedule::layers_seconds() const {
  const double run =
      options_.run_chunks > 1 ? kSilentLayers * options_.run_chunks * options_.chunk_seconds : 0;
  if (!whole_ && fetches_.size() > 1) return run;  // their layers arrive in turns
  double chunks = 0;
  for (const Fetch& fetch : fetches_) chunks += fetch.end - fetch.first;
  // In a fast load several layers arrive at once.
  const double share = std::max(kSilentLayers / options_.layers, whole_ ? 1.0 / 6 : 0);
  return std::max(share * chunks * options_.chunk_seconds, run);
}

/// Whether one load of all chunks goes on, and ends about as soon as computing them would.
bool LoadSchedule::on_time() const {
  if (!whole_ || silent_seconds() > layers_seconds()) return false;
  const double left = chunks_in_flight() * steady_chunk_seconds() - silent_seconds();
  return kSooner * left <= chunks_seconds(front_, options_.end);
}

/// Whether everything is ready sooner if the first fetches, one or more, are computed instead.
bool LoadSchedule::computing_is_faster() {
  if (on_time()) return false;
  std::sort(fetches_.begin(), fetches_.end(),
            [](const Fetch& a, const Fetch& b) { return a.first < b.first; });
  double computing = open_seconds(tail());
  double loading = seconds_in_flight();
  // The rate says little about a node that hangs shortly before the end of a fetch. So a silence is
  // expected to go on for as long as it has lasted.
  const double planned = std::max({computing, loading, silent_seconds()});
  for (const Fetch& fetch : fetches_) {
    computing += chunks_seconds(fetch.first, fetch.end);
    loading -= load_seconds(fetch.left());
    if (std::max(computing, loading) < kSooner * planned) return true;
  }
  return false;
}

/// Whether nothing arrives, and the engine has spent on the load all that it has saved and a small
/// share of the whole prompt.
bool LoadSchedule::hangs() const {
  double allowed = kWaitShare * compute_all_seconds() + saved_;
  if (!options_.token_split) allowed += 1.5 * options_.chunk_seconds * options_.end;
  return waited_ + worked_behind_ > allowed &&
         silent_seconds() > std::max(allowed / 4, layers_seconds());
}

/// What still arrives may take longer than hangs() allows, but not twice as long as computing it.
bool LoadSchedule::waited_too_long() const {
  if (!options_.prefill.known()) return false;  // until the deadline of the fetch
  double computing = 0;
  for (const Fetch& fetch : fetches_) computing += chunks_seconds(fetch.first, fetch.end);
  return hangs() || (options_.token_split && waited_here_ > 2 * computing);
}

LoadAction LoadSchedule::give_up(Fetch* fetch) {
  fetch->given_up = true;
  whole_ = false;
  return {Kind::give_up, fetch->first, fetch->end};
}

LoadAction LoadSchedule::next(Nanos now) {
  pass(now);
  limit_rate_period();
  while (front_ < size() && chunks_[front_] >= Chunk::loaded) ++front_;
  LoadAction action;
  if (fetches_.empty()) give_up_all_ = false;
  if (!fetches_.empty() && (cancelled_ || give_up_all_ || computing_is_faster())) {
    return give_up(first_fetch());
  }
  if (whole_ && whole_until_ < options_.end) {
    const uint32_t run = options_.run_chunks;
    const uint32_t end = (whole_until_ + std::max(options_.fetch_chunks, run)) / run * run;
    action = {Kind::fetch, whole_until_, std::min(end, options_.end)};
    // What is loaded as inputs is a fetch of its own.
    if (action.first < options_.from_inputs)
      action.end = std::min(action.end, options_.from_inputs);
    whole_until_ = action.end;
  } else if (whole_ || !next_fetch(&action)) {
    const uint32_t end = tail();
    if (front_ < end && chunks_[front_] == Chunk::open && !loads_soon(front_)) {
      step_ = {Kind::compute, front_, front_ + 1};
      const uint32_t most = std::min(end, front_ + chunks_of_step());
      while (step_.end < most && chunks_[step_.end] == Chunk::open && !loads_soon(step_.end)) {
        ++step_.end;
      }
      step_began_ = now_;
      return step_;
    }
    const auto arriving = chunks_.begin() + front_;
    if (std::find(arriving, chunks_.begin() + end, Chunk::open) != chunks_.begin() + end) {
      return {Kind::wait};  // the engine needs what arrives to compute the chunks behind it
    }
    step_began_ = now_;
    return {Kind::rest, end, end};
  }
  if (fetches_.empty()) rate_until_ = progress_at_ = now_;
  fetches_.push_back({action.first, action.end});
  for (uint32_t i = action.first; i < action.end; ++i) {
    chunks_[i] = Chunk::loading;
    ++attempts_[i];
  }
  return action;
}

LoadAction LoadSchedule::overdue(Nanos waited, Nanos now) {
  pass(now);
  step_began_ = now_;
  waited_ += std::max(seconds_between(Nanos(0), waited), 0.0);
  waited_here_ += std::max(seconds_between(Nanos(0), waited), 0.0);
  limit_rate_period();
  if (fetches_.empty()) return {Kind::wait};
  // The first bytes take a moment, so until then their absence says nothing.
  const bool began = waited_ >= std::max(kWaitShare / 2 * compute_all_seconds(), layers_seconds());
  if (!cancelled_ && !(began && computing_is_faster()) && !waited_too_long()) return {Kind::wait};
  return give_up_late();
}

LoadAction LoadSchedule::before_layer(Nanos now) {
  pass(now);
  if (fetches_.empty() || !options_.prefill.known()) return {Kind::wait};
  worked_behind_ += seconds_between(std::exchange(step_began_, now_), now_);
  // The engine still has work, so only a load that should have ended by now is given up.
  return hangs() && silent_seconds() > seconds_in_flight() ? give_up_late()
                                                           : LoadAction{Kind::wait};
}

LoadAction LoadSchedule::give_up_late() {
  late_ = true;
  give_up_all_ = true;  // the others come from the same nodes, and the engine waits once only
  return give_up(first_fetch());
}
}  // namespace terrace
