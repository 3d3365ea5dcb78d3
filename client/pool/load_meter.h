// How far a load of blocks is, in bytes. Its keys end only when they are whole, and fetches in
// flight take turns, so their ends alone would make a slow node look like one that hangs.
// Thread-safe.
#pragma once
#include <algorithm>
#include <atomic>
#include <cstdint>

namespace terrace {

class LoadMeter {
 public:
  /// From 0 to 1. After the load was submitted. Bytes that a second node sends again count twice.
  double share() const {
    return std::min(1.0, static_cast<double>(arrived) / static_cast<double>(expected));
  }

  std::atomic<uint64_t> expected{0};
  std::atomic<uint64_t> arrived{0};
};
}  // namespace terrace
