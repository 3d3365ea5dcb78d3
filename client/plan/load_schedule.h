// Decides, while a prompt is prefilled, which chunks are loaded and which are computed. A pure
// state machine: the time and what has arrived go in, the next action comes out.
// client/planned_load.h carries the actions out.
//
// The engine computes chunks from the front, fetches bring chunks from the back, and the schedule
// keeps the later end of both as early as possible:
// - A fetch starts only if it is expected to arrive before the engine could have computed its
//   chunks. Enough bytes are in flight for the time until the engine asks again.
// - A fetch is given up if everything is ready sooner when its chunks are computed.
// - The engine waits without work at most as long as computing the missing chunks takes. If nothing
//   arrives, it waits only as long as the load has saved, plus a small share of the time for the
//   whole prompt. Work behind the load counts as waiting, because the engine would have to repeat
//   it. So a node that hangs costs little more than this share.
//
// A load that is expected to take less than that share is one fetch of all chunks: its layers
// arrive in order, and the engine runs the rest of the prompt behind them. So does a load of layer
// inputs, whatever it takes.
#pragma once
#include <algorithm>
#include <cstdint>
#include <span>
#include <vector>

#include "base/clock.h"
#include "client/plan/prefill_time.h"

namespace terrace {

struct LoadScheduleOptions {
  std::vector<bool> loadable;  // by chunk
  uint32_t chunk_tokens = 0;
  uint64_t prompt_tokens = 0;
  uint32_t layers = 1;        // a fetch shows its progress in whole layers; at least 1
  uint32_t step_chunks = 1;   // that the engine computes at a time; at least 1
  uint32_t fetch_chunks = 1;  // most chunks of one fetch; at least 1
  /// A part of a run costs the bytes of all of it, so fetches begin at multiples of this.
  uint32_t run_chunks = 1;
  /// Load no chunk from here on: what is planned.
  uint32_t end = 0;
  uint32_t ready = 0;        // the engine has the first so many chunks
  uint32_t from_inputs = 0;  // the first chunks are planned to be loaded as layer inputs
  /// For an engine that computes long steps faster: a step may have more than step_chunks while the
  /// link needs no new fetch, and a fetch may have fewer.
  bool long_steps = false;
  bool token_split = true;   // the engine can compute while chunks are loaded
  PrefillTime prefill;       // may be unknown: then the first steps of the engine tell
  double chunk_seconds = 0;  // expected to load one of many chunks
};

struct LoadAction {
  enum class Kind : uint8_t {
    fetch,    // start to load the chunks [first, end)
    give_up,  // cancel the fetch of the chunks [first, end), then call ended()
    compute,  // the engine computes the chunks [first, end), then call computed()
    rest,     // the engine computes from chunk `first` on while earlier ones may still arrive
    wait,     // the engine has nothing to do until a fetch has progressed
  };
  Kind kind = Kind::rest;
  uint32_t first = 0;
  uint32_t end = 0;
};

class LoadSchedule {
 public:
  /// The engine may wait for so much of the time that it needs for the whole prompt.
  static constexpr double kWaitShare = 0.06;

  LoadSchedule(LoadScheduleOptions options, Nanos now);

  /// Carry the action out, then call again. After `compute` and `rest` the engine works first.
  LoadAction next(Nanos now);
  /// The engine has computed the chunks of the last action.
  void computed(Nanos now);
  /// This share of the bytes of the fetch that begins with chunk `first` has arrived by `now`.
  void arrived(uint32_t first, double share, Nanos now);
  /// The fetch ended at `at`. `loaded`: by chunk, whether it is complete.
  void ended(uint32_t first, const std::vector<bool>& loaded, Nanos at);
  /// The engine has just waited for so long without work. Returns the fetch to give up now, or
  /// `wait`: go on waiting.
  LoadAction overdue(Nanos waited, Nanos now);
  /// After `rest`, the engine needs the next layer. Its work since then is lost if the load fails.
  /// Returns the fetch to give up now, or `wait`: go on.
  LoadAction before_layer(Nanos now);
  /// No fetch starts any more, and next() gives up those in flight.
  void cancel() {
    cancelled_ = true;
    whole_ = false;
  }

  /// After next(): all chunks before this one are loaded or computed.
  uint32_t ready_chunks() const { return front_; }
  /// How long computing the whole prompt takes. 0: unknown.
  double compute_all_seconds() const { return compute_seconds(0, options_.prompt_tokens); }
  /// The first chunks that were computed without loaded KV before them, and how long that took.
  uint32_t alone_chunks() const { return alone_chunks_; }
  double alone_seconds() const { return alone_seconds_; }

 private:
  enum class Chunk : uint8_t { open, loading, loaded, computed };
  struct Fetch {
    uint32_t first = 0;
    uint32_t end = 0;
    double share = 0;  // arrived
    bool given_up = false;
    double left() const { return (1 - share) * (end - first); }  // chunks
  };

  uint32_t size() const { return static_cast<uint32_t>(chunks_.size()); }
  void pass(Nanos now) { now_ = std::max(now_, now); }
  void in_flight_until(Nanos until);
  void limit_rate_period();
  void count_chunks(double arrived) {
    rate_chunks_ += arrived;
    all_chunks_ += arrived;
  }

  double compute_seconds(uint64_t first_token, uint64_t end_token) const;
  double chunks_seconds(uint32_t first, uint32_t end) const;
  double open_seconds(uint32_t end) const;
  double step_seconds() const;
  uint32_t chunks_of_step() const;
  bool loads_soon(uint32_t chunk) const;
  double load_seconds(double chunks) const {
    return chunks * rate_seconds_ / (rate_chunks_ + unseen_chunks());
  }
  double unseen_chunks() const;
  double chunks_in_flight() const;
  double seconds_in_flight() const { return load_seconds(chunks_in_flight() - unseen_chunks()); }
  double silent_seconds() const;

  bool starts_whole() const;
  uint32_t tail() const;
  bool can_load(uint32_t chunk) const;
  bool next_fetch(LoadAction* fetch) const;
  bool worth_fetching(uint32_t first, uint32_t end) const;
  Fetch* first_fetch();
  bool computing_is_faster();
  double steady_chunk_seconds() const;
  double layers_seconds() const;
  bool on_time() const;
  bool hangs() const;
  bool waited_too_long() const;
  LoadAction give_up(Fetch* fetch);
  LoadAction give_up_late();

  LoadScheduleOptions options_;
  std::vector<Chunk> chunks_;
  std::vector<uint8_t> attempts_;  // to load each chunk
  std::vector<Fetch> fetches_;     // in flight
  uint32_t front_ = 0;             // all chunks before it are loaded or computed
  LoadAction step_;                // what the engine does
  uint32_t whole_until_ = 0;       // one load of all chunks has started fetches for so many
  bool whole_ = false;
  bool cancelled_ = false;
  bool late_ = false;         // the engine has waited in vain
  bool give_up_all_ = false;  // fetches in flight

  Nanos now_{0};  // never goes back
  Nanos step_began_{0};
  // How fast chunks arrived while fetches were in flight. Begins with what is expected.
  double rate_chunks_ = 0;
  double rate_seconds_ = 0;
  Nanos rate_until_{0};
  Nanos progress_at_{0};   // when bytes were last seen to arrive
  double all_chunks_ = 0;  // the same since the start
  double all_seconds_ = 0;
  // The engine's steps, as measured and as expected.
  bool speed_known_ = false;  // at the start
  double steps_took_ = 0;
  double steps_expected_ = 0;
  double waited_ = 0;         // the engine had nothing to do
  double waited_here_ = 0;    // since the last next()
  double worked_behind_ = 0;  // on the rest, while chunks before it were still loading
  double saved_ = 0;          // time to compute what was loaded
  uint32_t alone_chunks_ = 0;
  double alone_seconds_ = 0;
};
}  // namespace terrace
