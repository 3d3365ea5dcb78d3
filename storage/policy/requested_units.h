// Gives units to the objects that a request names, if their puts state none. Such objects are
// copies, or come from an earlier release or from a client that saves by keys. Thread-confined.
#pragma once
#include <array>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/chunked_array.h"
#include "storage/policy/learned/prompt_use.h"
#include "storage/policy/prompt_units.h"

namespace terrace {

class RequestedUnits {
 public:
  /// `units` outlives this object.
  explicit RequestedUnits(PromptUnits* units) : units_(units) {}
  /// Takes each part of a whole prompt, the first part first. `ids`: the object of each name, or
  /// kNoEntry.
  void join(const PromptUse& part, std::span<const uint32_t> ids, Nanos asked);
  /// Whether the object is in the unit of the current request's run at this place.
  bool is_in_run(uint32_t id, size_t place) const;
  /// As in EvictionPolicy.
  PromptPosition position_of_put(uint64_t name, const PromptPosition& stated);
  /// Of the last request that has missed the object with this name, if that was recently.
  std::optional<Nanos> time_of_miss(uint64_t name) const;
  uint64_t memory_bytes() const { return missed_.memory_bytes(); }

 private:
  struct Missed {
    uint64_t name = 0;
    PromptPosition position;
    Nanos asked{0};
  };
  static constexpr size_t kWays = 4;
  static constexpr uint32_t kSets = 1 << 16;
  using Set = std::array<Missed, kWays>;  // the newest first
  void join_first_part(const PromptUse& part, std::span<const uint32_t> ids);
  void join_other_part(const PromptUse& part, std::span<const uint32_t> ids);
  PromptPosition join_one(uint32_t id, uint64_t name, const PromptPosition& position);
  Missed find_missed(uint64_t name) const;
  void note_missed(uint64_t name, const PromptPosition& position);

  PromptUnits* const units_;
  Nanos asked_{0};                    // of the current request
  std::vector<PromptPosition> runs_;  // of the current request; empty: it joins nothing
  ChunkedArray<Set> missed_;          // by name; empty until the first miss
};
}  // namespace terrace
