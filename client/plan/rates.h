// What the client has measured: how fast each tier of each node delivers over each data path, and
// how fast the engine computes. The first two classes are values with pure updates; the time is an
// argument.
//
// A new sample counts for at least a quarter, so the rates follow a change within a few loads. What
// was measured long ago fades: the rate returns to one that is high for its tier. So an engine that
// stopped loading from a slow node tries again after some minutes, and finds out.
#pragma once
#include <array>
#include <cstdint>
#include <mutex>
#include <vector>

#include "base/chunk_key.h"
#include "base/clock.h"
#include "client/plan/coding_rates.h"
#include "client/plan/planner.h"
#include "client/plan/prefill_time.h"

namespace terrace {

using TierBytes = std::array<uint64_t, kTierCount>;

struct MeasuredRate {
  LoadRate rate;
  double confidence = 0;  // 0: nothing measured; towards 1 with more and newer samples
};

// What outlives the client (saved_rates.h). `age` is that of the last sample; without samples
// nothing was measured.
struct SavedLoadRate {
  LoadRate rate;
  double samples = 0;
  Nanos age{0};
};
struct SavedPrefill {
  double tokens = 0;
  double seconds_per_token = 0;
  double samples = 0;
  Nanos age{0};
};

/// The rates of one node's tiers over one data path.
class NodeMeasurements {
 public:
  /// Half of what was measured has faded after this time without a new sample.
  static constexpr Nanos kHalfFaded = std::chrono::minutes(5);

  /// Records that the node delivered so many bytes from each tier in `elapsed`. Ignores a load
  /// without bytes, and an `elapsed` of 0 or less.
  void add(const TierBytes& bytes, Nanos elapsed, Nanos now) { learn(bytes, false, elapsed, now); }
  /// Records that nothing had arrived when a load was given up after `elapsed`. So each tier delays
  /// at least as long, until it delivers again: then the delay from before counts.
  void add_given_up(Nanos elapsed, Nanos now);
  /// As add(), for a load that was given up because no more bytes arrived. Its first bytes may have
  /// come in a burst, so it always counts as slower than expected. Otherwise the client would try
  /// the same load for every prompt.
  void add_stalled(const TierBytes& bytes, Nanos elapsed, Nanos now) {
    learn(bytes, true, elapsed, now);
  }
  MeasuredRate rate(Tier tier, Nanos now) const;
  SavedLoadRate saved(Tier tier, Nanos now) const;
  /// Continues with what another client measured, if that is newer. Clamps numbers that are out of
  /// range.
  void resume(Tier tier, const SavedLoadRate& saved, Nanos now);

 private:
  struct Measured {
    LoadRate rate;
    double samples = 0;
    Nanos at{0};  // of the last sample
    /// The delay before loads were given up; 0: the last load delivered.
    double usual_delay_s = 0;
    int surprised = 0;  // 1: the last load took far longer than expected; -1: far less long
  };
  void learn(const TierBytes& bytes, bool stalled, Nanos elapsed, Nanos now);
  static double samples_left(const Measured& measured, Nanos now);
  static void set(Measured* measured, const LoadRate& rate, Nanos now);
  std::array<Measured, kTierCount> tiers_;
};

/// The engine's prefill times, one for each power of two of the prompt's length.
class PrefillMeasurements {
 public:
  /// Times that are so much older than the newest one no longer count: the engine has changed.
  static constexpr Nanos kOutdated = std::chrono::minutes(30);

  /// Ignores 0 tokens, and an `elapsed` of 0 or less.
  void add(uint64_t tokens, Nanos elapsed, Nanos now);
  PrefillTime times() const;
  /// Of the time for a prompt of this length: 0 if nothing was measured, high near many samples.
  double confidence(uint64_t tokens) const;
  /// All lengths that were measured.
  std::vector<SavedPrefill> saved(Nanos now) const;
  void resume(const SavedPrefill& saved, Nanos now);  // as NodeMeasurements::resume()

 private:
  struct Measured {
    double tokens = 0;
    double seconds_per_token = 0;
    double samples = 0;
    Nanos at{0};
    int surprised = 0;  // as in NodeMeasurements
  };
  bool counts(const Measured& measured) const;
  std::array<Measured, 64> by_length_;  // by the bits of the number of tokens
  Nanos newest_{0};
};

/// The measurements of one client. Thread-safe.
class Measurements {
 public:
  explicit Measurements(size_t nodes) : nodes_(nodes) {}
  /// There are at least so many nodes from now on.
  void grow_to(size_t nodes);
  /// The node is connected over `path` from now on. Loads and rates are those of this path.
  void connected(uint32_t node, DataPath path);
  /// With `given_up`, as NodeMeasurements::add_stalled(), or as add_given_up() without bytes.
  void add_load(uint32_t node, const TierBytes& bytes, bool given_up, Nanos elapsed, Nanos now);
  void add_prefill(uint64_t tokens, Nanos elapsed, Nanos now);
  /// As in CodingRates.
  void add_decode(bool exact, uint64_t bytes, Nanos elapsed);
  void resume_decode(bool exact, double bytes_per_s);
  CodingRates coding() const;
  std::vector<NodeMeasurements> loads() const;
  PrefillMeasurements prefill() const;
  /// What was measured over a path that may not be the present one.
  NodeMeasurements load_over(uint32_t node, DataPath path) const;
  void resume(uint32_t node, DataPath path, Tier tier, const SavedLoadRate& saved, Nanos now);
  void resume_prefill(const SavedPrefill& saved, Nanos now);

 private:
  struct Node {
    std::array<NodeMeasurements, kDataPaths> by_path;
    DataPath path = DataPath::tcp;
    NodeMeasurements& now() { return by_path[static_cast<size_t>(path)]; }
  };
  mutable std::mutex mutex_;
  std::vector<Node> nodes_;      // guarded by mutex_
  PrefillMeasurements prefill_;  // guarded by mutex_
  CodingRates coding_;           // guarded by mutex_
};
}  // namespace terrace
