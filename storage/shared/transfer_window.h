// Limits the bytes that are on their way to or from the shared medium. More bytes at once fill a
// fast link. On a slow link they would only delay each other until they miss their deadlines.
#pragma once
#include <algorithm>
#include <cstdint>

#include "base/clock.h"
#include "base/limits.h"

namespace terrace {

class TransferWindow {
 public:
  /// The window grows while transfers take less than `target`, and shrinks beyond twice that.
  explicit TransferWindow(Nanos target) : target_(target) {}

  /// A quarter of DRAM at most, because the transfers pin their objects there.
  uint64_t bytes(uint64_t dram_bytes) const { return std::min(bytes_, dram_bytes / kDramShare); }
  uint64_t running_bytes() const { return running_bytes_; }
  void begin(uint64_t bytes) { running_bytes_ += bytes; }
  void end(uint64_t bytes, Nanos took) {
    const bool was_used = 2 * running_bytes_ >= bytes_;
    running_bytes_ -= bytes;
    if (took < target_ && was_used) bytes_ = std::min(kBytesMax, bytes_ + bytes);
    if (took > 2 * target_) bytes_ = std::max(kBytesMin, bytes_ - std::min(bytes_, bytes) / 2);
  }

 private:
  static constexpr uint64_t kBytesMin = 32 * kMiB;
  static constexpr uint64_t kBytesMax = 2 * kGiB;
  static constexpr uint64_t kDramShare = 4;
  const Nanos target_;
  uint64_t bytes_ = 2 * kBytesMin;
  uint64_t running_bytes_ = 0;
};
}  // namespace terrace
