// Passes requests and the changes of the real cache to the shadow caches in the order in which they
// happened. A node learns from a request some time after it has answered. By then the request's own
// blocks may be stored, and a shadow cache that had them would count hits that no cache could have.
//
// A request merges the shards of each run into the first one, which then has the bytes of all. So
// the shadow caches order one object for each run. A new put of that shard undoes this.
// No I/O; times are seconds of one clock that never goes back. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <vector>

#include "storage/policy/guard/shadow_caches.h"

namespace terrace {

class ShadowFeed {
 public:
  static constexpr size_t kWaitingMax = 16384;  // changes of objects in the sample

  /// `learner`: as in ShadowCaches.
  explicit ShadowFeed(ReuseLearner* learner) : shadows_(learner) {}
  void resize(uint64_t bytes) { shadows_.resize(bytes); }
  bool follows(uint64_t name) const { return shadows_.follows(name); }
  uint64_t one_in() const { return shadows_.one_in(); }

  void stored(uint64_t name, uint64_t bytes, double time_s) {
    add({time_s, name, bytes, Change::Kind::stored});
  }
  /// The real cache had no room for the object. A shadow cache always has.
  void refused(uint64_t name, uint64_t bytes, double time_s) {
    add({time_s, name, bytes, Change::Kind::refused});
  }
  /// The real cache removed the object to make room.
  void evicted(uint64_t name, double time_s) { add({time_s, name, 0, Change::Kind::evicted}); }
  /// It removed the object for another reason.
  void removed(uint64_t name, double time_s) { add({time_s, name, 0, Change::Kind::removed}); }
  /// Passes the changes up to this time to the shadow caches. No earlier request may follow.
  void pass_until(double time_s);
  /// Returns the stored bytes of the request's object with this index; 0: it is not stored.
  using BytesOf = std::function<uint64_t(size_t index)>;
  /// As ShadowCaches::used(), at the time of the request. Counts nothing for its further parts, or
  /// if more than kWaitingMax changes came after it. Without `bytes_of`, it merges no shards.
  SampledHits requested(const PromptUse& prompt, size_t found, bool own_gap = false,
                        const BytesOf& bytes_of = nullptr);

 private:
  struct Change {
    enum class Kind : uint8_t { stored, refused, evicted, removed };
    double time_s = 0;
    uint64_t name = 0;
    uint64_t bytes = 0;
    Kind kind = Kind::stored;
  };
  struct Run {
    uint64_t name = 0;   // of its first shard
    uint64_t bytes = 0;  // of the shards so far; 0: it is not stored, or not in the sample
  };
  void add(const Change& change);
  void pass_oldest();
  void weigh(const PromptUse& prompt, const BytesOf& bytes_of);
  void merge_shards(const PromptUse& part, const BytesOf& bytes_of);
  void weigh_runs();

  ShadowCaches shadows_;
  std::deque<Change> waiting_;
  std::vector<Run> runs_;  // of the current request
  double passed_s_ = 0;    // time of the last change that the shadow caches know
};
}  // namespace terrace
