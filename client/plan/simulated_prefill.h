// Simulates, for tests of LoadSchedule, an engine that prefills a prompt and a link that its
// fetches share. Checks that every chunk is loaded or computed, never both.
#pragma once
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <functional>
#include <vector>

#include "base/system/prng.h"
#include "client/plan/load_schedule.h"

namespace terrace {

/// A prompt, an engine and a link. All times in seconds.
struct PrefillScenario {
  uint32_t chunks = 20;
  uint32_t rest_chunks = 1;  // that no key covers
  uint32_t step_chunks = 1;
  uint32_t layers = 12;
  double chunk_compute = 0.05;  // the first one; later ones take longer
  double growth = 0.01;         // by each chunk before
  double chunk_load = 0.02;
  double expected_load = 0.02;  // what the client believes
  double delay = 0;             // until the first bytes of a fetch arrive
  bool speed_known = true;
  double changes_at = 1e9;   // then the link
  double new_speed = 0.1;    // has this share of its speed
  double fails_percent = 0;  // of the chunks
  bool by_layer = true;

  double compute(uint32_t first, uint32_t end) const {
    const double n = end - first;
    return chunk_compute * (n + growth * n * (first + end) / 2);
  }
  double compute_all() const { return compute(0, chunks + rest_chunks); }
};

inline LoadScheduleOptions options_of(const PrefillScenario& s) {
  LoadScheduleOptions options;
  options.loadable.assign(s.chunks, true);
  options.chunk_tokens = 10;
  options.prompt_tokens = 10 * (s.chunks + s.rest_chunks);
  options.step_chunks = s.step_chunks;
  options.layers = s.layers;
  options.fetch_chunks = 512;
  options.end = s.chunks;
  options.chunk_seconds = s.expected_load;
  if (!s.speed_known) return options;
  std::vector<PrefillTime::Point> points;
  for (uint32_t n = s.chunks + s.rest_chunks; n > 0; n /= 2) {
    points.push_back({10.0 * n, s.compute(0, n)});
  }
  options.prefill = PrefillTime(points);
  return options;
}

class SimulatedPrefill {
 public:
  using ActionKind = LoadAction::Kind;
  SimulatedPrefill(const PrefillScenario& scenario, LoadScheduleOptions options, uint64_t seed)
      : s_(scenario), prng_(seed), state_(options.loadable.size()), schedule_(options, Nanos(0)) {}

  /// Returns the time to the first token.
  double run() {
    while (!done_) {
      schedule_.computed(clock());
      report();
      act();
    }
    for (const State state : state_) EXPECT_EQ(state, State::ready);
    return now_;
  }
  uint32_t loaded() const { return loaded_; }
  uint32_t computed() const { return computed_; }
  double vain() const { return vain_; }
  LoadSchedule& schedule() { return schedule_; }
  std::function<void()> before_each_action = [] {};
  std::function<Nanos(double)> read_clock = [](double now) {
    return Nanos(static_cast<int64_t>(now * 1e9));
  };

 private:
  enum class State : uint8_t { open, loading, ready };
  struct Transfer {
    uint32_t first = 0;
    uint32_t end = 0;
    double arrived = 0;  // chunks
    double began = 0;
    double ended = -1;  // when
  };
  Nanos clock() const { return read_clock(now_); }

  void act() {
    for (int actions = 0; actions < 5000; ++actions) {
      before_each_action();
      const LoadAction action = schedule_.next(clock());
      switch (action.kind) {
        case ActionKind::fetch:
          start(action);
          break;
        case ActionKind::give_up:
          stop(action.first);
          break;
        case ActionKind::wait:
          ASSERT_FALSE(transfers_.empty()) << "waits for nothing";
          wait();
          --actions;
          break;
        case ActionKind::compute:
          return compute(action);
        case ActionKind::rest:
          return rest(action.first);
      }
    }
    FAIL() << "the schedule never lets the engine work";
  }
  void start(const LoadAction& fetch) {
    ASSERT_LT(fetch.first, fetch.end);
    for (uint32_t i = fetch.first; i < fetch.end; ++i) {
      ASSERT_EQ(state_[i], State::open);
      state_[i] = State::loading;
    }
    transfers_.push_back({fetch.first, fetch.end, 0, now_});
  }
  void stop(uint32_t first) {
    for (Transfer& transfer : transfers_) {
      if (transfer.first == first && transfer.ended < 0) transfer.ended = now_;
    }
    report();
  }
  void compute(const LoadAction& step) {
    ASSERT_TRUE(step.first < step.end && step.end - step.first <= s_.step_chunks);
    for (uint32_t i = 0; i < step.first; ++i) ASSERT_EQ(state_[i], State::ready);
    for (uint32_t i = step.first; i < step.end; ++i) {
      ASSERT_EQ(state_[i], State::open);
      state_[i] = State::ready;
    }
    computed_ += step.end - step.first;
    advance(now_ + s_.compute(step.first, step.end));
  }
  /// The first step runs layer by layer behind what arrives.
  void rest(uint32_t first) {
    missing_ = false;
    for (uint32_t i = 0; i < state_.size(); ++i) {
      ASSERT_EQ(state_[i] == State::open, i >= first);
    }
    const uint32_t end = s_.chunks + s_.rest_chunks;
    const uint32_t first_step = std::min(first + s_.step_chunks, end);
    for (uint32_t layer = 0; layer < s_.layers; ++layer) {
      while (!transfers_.empty() && !arrived(s_.by_layer ? layer : s_.layers - 1)) {
        if (!wait()) return;
      }
      if (missing_) return;
      advance(now_ + s_.compute(first, first_step) / s_.layers);
      report();
      const LoadAction late = schedule_.before_layer(clock());
      if (late.kind == ActionKind::give_up) stop(late.first);
      if (missing_) return;
    }
    ASSERT_TRUE(transfers_.empty());
    advance(now_ + s_.compute(first_step, end));
    for (uint32_t i = first; i < state_.size(); ++i) state_[i] = State::ready;
    done_ = true;
  }
  /// A client sees the progress of a fetch only in whole layers.
  double layers_of(const Transfer& t) const {
    return std::floor(t.arrived / (t.end - t.first) * s_.layers * (1 + 1e-10));
  }
  bool arrived(uint32_t layer) const {
    return std::all_of(transfers_.begin(), transfers_.end(),
                       [&](const Transfer& t) { return layers_of(t) > layer; });
  }
  /// False: a chunk must be computed.
  bool wait() {
    advance(now_ + 0.002);
    for (Transfer& t : transfers_) {  // the deadline of the fetch
      if (t.ended < 0 && now_ > t.began + 2 * s_.compute_all()) t.ended = now_;
    }
    report();
    const LoadAction late = schedule_.overdue(Nanos(2'000'000), clock());
    if (late.kind == ActionKind::give_up) stop(late.first);
    return !missing_;
  }

  bool moves(const Transfer& t) const { return t.ended < 0 && now_ >= t.began + s_.delay; }
  /// All transfers share the link.
  void advance(double until) {
    while (now_ < until) {
      const bool changed = now_ >= s_.changes_at;
      const double speed = (changed ? s_.new_speed : 1) / s_.chunk_load;
      double next = changed ? until : std::min(until, std::max(s_.changes_at, now_ + 1e-9));
      double active = 0;
      for (const Transfer& t : transfers_) active += moves(t) ? 1 : 0;
      for (const Transfer& t : transfers_) {
        const double begins = t.began + s_.delay;
        if (t.ended < 0 && begins > now_) next = std::min(next, begins + 1e-9);
        if (!moves(t) || speed <= 0) continue;
        next = std::min(next, now_ + (t.end - t.first - t.arrived) * active / speed + 1e-9);
      }
      for (Transfer& t : transfers_) {
        if (!moves(t)) continue;
        t.arrived = std::min<double>(t.arrived + (next - now_) * speed / active, t.end - t.first);
        if (t.arrived > (t.end - t.first) * (1 - 1e-9)) t.ended = next;
      }
      now_ = next;
    }
  }
  void report() {
    for (const Transfer& t : std::vector<Transfer>(transfers_)) {
      if (t.ended < 0) {
        schedule_.arrived(t.first, layers_of(t) / s_.layers, clock());
        continue;
      }
      const bool whole = t.arrived > (t.end - t.first) * (1 - 1e-9);
      std::vector<bool> loaded(t.end - t.first);
      for (uint32_t i = t.first; i < t.end; ++i) {
        const bool ok = whole && !prng_.chance(static_cast<uint32_t>(s_.fails_percent));
        loaded[i - t.first] = ok;
        state_[i] = ok ? State::ready : State::open;
        ok ? ++loaded_ : vain_ += t.arrived / (t.end - t.first);
        missing_ = missing_ || !ok;
      }
      std::erase_if(transfers_, [&t](const Transfer& other) { return other.first == t.first; });
      schedule_.ended(t.first, loaded, read_clock(t.ended));
    }
  }

  const PrefillScenario s_;
  Prng prng_;
  std::vector<State> state_;
  LoadSchedule schedule_;
  std::vector<Transfer> transfers_;
  double now_ = 0;
  double vain_ = 0;
  uint32_t loaded_ = 0;
  uint32_t computed_ = 0;
  bool missing_ = false;
  bool done_ = false;
};
}  // namespace terrace
