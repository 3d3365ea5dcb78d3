// The order in which recovered objects were put. It decides between objects whose last uses are
// equal or unknown. They then leave prompt by prompt; in the order of their keys, every prompt
// would lose some. Thread-confined.
#pragma once
#include <algorithm>
#include <cstdint>
#include <map>
#include <vector>

#include "base/clock.h"

namespace terrace {

/// That each start of a node reserves. They are enough for its whole run.
inline constexpr uint64_t kGenerationsPerRun = uint64_t{1} << 32;

/// Uses 8 bytes for each object.
class PutOrder {
 public:
  void reserve(uint32_t objects) { generations_.reserve(objects); }
  void add(uint32_t id, uint64_t generation) {
    if (id >= generations_.size()) generations_.resize(id + 1);
    generations_[id] = generation;
    Run& run = runs_.try_emplace(run_of(generation), Run{generation, generation}).first->second;
    run.first = std::min(run.first, generation);
    run.last = std::max(run.last, generation);
  }

  /// Calls `visit(id, offset)` for each object. A later put has no smaller offset. All are below a
  /// millisecond, which is the resolution of the saved statistics.
  template <class Visit>
  void each_offset(Visit visit) {
    constexpr uint64_t kOffsets = Nanos(milliseconds(1)).count();
    uint64_t puts = 0;
    for (auto& [number, run] : runs_) {
      run.puts_before = puts;
      puts += run.last - run.first + 1;
    }
    const uint64_t puts_per_offset = puts / kOffsets + 1;
    for (uint32_t id = 0; id < generations_.size(); ++id) {
      const uint64_t generation = generations_[id];
      const auto run = runs_.find(run_of(generation));
      if (run == runs_.end() || generation < run->second.first) continue;  // no object has the id
      const uint64_t rank = run->second.puts_before + generation - run->second.first;
      visit(id, Nanos(rank / puts_per_offset));
    }
  }

 private:
  /// The generations that one run of the node has given out.
  struct Run {
    uint64_t first = 0;
    uint64_t last = 0;
    uint64_t puts_before = 0;  // of the earlier runs
  };
  static uint64_t run_of(uint64_t generation) { return generation / kGenerationsPerRun; }

  std::vector<uint64_t> generations_;  // by id
  std::map<uint64_t, Run> runs_;
};
}  // namespace terrace
