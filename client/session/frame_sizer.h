// Chooses the length of the frames that a client asks one node for. No I/O, no clock.
//
// Both event loops work once for each frame, so long frames are cheaper. But a frame that has begun
// cannot be cancelled or overtaken, so it must not occupy the link for long.
#pragma once
#include <algorithm>

#include "base/clock.h"
#include "base/limits.h"

namespace terrace {

class FrameSizer {
 public:
  explicit FrameSizer(uint32_t connections) : connections_(connections) {}

  /// A fetch has ended, with any result, and has delivered so many bytes.
  void fetched(uint64_t bytes, Nanos elapsed, Nanos now) {
    if (bytes < kFramePayloadBytesMax && elapsed < kFrameTime) return;  // shows only the delay
    measured_ = now;
    in_frame_time_ = static_cast<uint64_t>(static_cast<double>(bytes) * kFrameTime /
                                           std::max(elapsed, Nanos(1)));
  }
  /// The longest payload for a fetch of so many bytes. Every connection gets a frame.
  uint32_t frame_bytes(uint64_t fetch_bytes, Nanos now) const {
    if (now - measured_ > kRateLife) return kFramePayloadBytesMax;
    const uint64_t share = std::min({fetch_bytes, kRoundBytes, in_frame_time_}) / connections_;
    return static_cast<uint32_t>(
        std::clamp<uint64_t>(share, kFramePayloadBytesMax, kLongFrameBytesMax));
  }

 private:
  static constexpr Nanos kFrameTime = milliseconds(40);
  static constexpr Nanos kRateLife = seconds(2);
  static constexpr uint64_t kRoundBytes = 32 * kMiB;  // half the window of a node with I/O threads
  const uint32_t connections_;
  uint64_t in_frame_time_ = 0;  // bytes, at the rate of the last fetch
  Nanos measured_{0};
};
}  // namespace terrace
