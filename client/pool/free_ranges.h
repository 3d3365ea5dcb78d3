// Hands out ranges of a buffer, the lowest first. They come back in any order. For one thread at a
// time.
#pragma once
#include <algorithm>
#include <cstdint>
#include <iterator>
#include <map>
#include <optional>

namespace terrace {

class FreeRanges {
 public:
  explicit FreeRanges(uint64_t bytes) : free_({{0, bytes}}) {}
  /// Ranges begin at multiples of 16 bytes, because the kernel copies other addresses byte by byte.
  static uint64_t rounded(uint64_t bytes) { return (bytes + 15) / 16 * 16; }

  bool has_room(uint64_t bytes) const { return first_of(rounded(bytes)) != free_.end(); }
  /// The offset. Nullopt: there is no room now.
  std::optional<uint64_t> take(uint64_t bytes) {
    const uint64_t needed = rounded(bytes);
    const auto found = first_of(needed);
    if (found == free_.end()) return std::nullopt;
    const auto [offset, room] = *found;
    free_.erase(found);
    if (room > needed) free_[offset + needed] = room - needed;
    return offset;
  }
  void give_back(uint64_t offset, uint64_t bytes) {
    const auto range = free_.emplace(offset, rounded(bytes)).first;
    join_next(range);
    if (range != free_.begin()) join_next(std::prev(range));
  }

 private:
  using Ranges = std::map<uint64_t, uint64_t>;
  Ranges::const_iterator first_of(uint64_t bytes) const {
    return std::ranges::find_if(free_,
                                [bytes](const auto& range) { return range.second >= bytes; });
  }
  void join_next(Ranges::iterator range) {
    const auto next = std::next(range);
    if (next == free_.end() || range->first + range->second != next->first) return;
    range->second += next->second;
    free_.erase(next);
  }

  Ranges free_;  // offset -> bytes; none adjacent
};
}  // namespace terrace
