// How much of the load ring the fetches from each node may hold, so that a slow node leaves room
// for the others. A node's share is half of the ring at most, and shrinks while its answers take
// long. No clock. Thread-confined.
#pragma once
#include <algorithm>
#include <cstdint>
#include <optional>
#include <unordered_map>

#include "base/clock.h"

namespace terrace {

class RingShares {
 public:
  /// An answer within this time is quick.
  static constexpr Nanos kQuick = milliseconds(250);

  struct Grant {
    uint32_t node = 0;
    bool extra = false;  // beyond the node's share
    uint64_t bytes = 0;  // the most that the part may have; after take(), what it has
  };

  explicit RingShares(uint64_t ring_bytes) : ring_bytes_(ring_bytes) {}

  /// For a part of up to `wanted` bytes, in chunks of `chunk_bytes`. Nullopt: it must wait. If the
  /// share is stuck, a load that is `idle` gets a little beyond it, because the others may wait for
  /// a slow tier of the node.
  std::optional<Grant> offer(uint32_t node, uint64_t wanted, uint64_t chunk_bytes, bool idle,
                             Nanos now) {
    const Share& share = share_of(node);
    const uint64_t part = share.max == ring_bytes_ / 2 ? share.max : share.max / 2;
    const uint64_t bytes = std::max(std::min(wanted, part), chunk_bytes);
    if (share.own.parts == 0 || share.own.has_room(bytes, share.max, kPartsMax)) {
      return Grant{node, false, bytes};
    }
    const uint64_t little = std::max(std::min(wanted, least()), chunk_bytes);
    if (!idle || now - share.moved_at < kQuick ||
        !share.extra.has_room(little, ring_bytes_ / 8, kExtraPartsMax)) {
      return std::nullopt;
    }
    return Grant{node, true, little};
  }
  void take(const Grant& grant, Nanos now) {
    Share& share = share_of(grant.node);
    Held& held = grant.extra ? share.extra : share.own;
    if (held.parts++ == 0 && !grant.extra) share.moved_at = now;
    held.bytes += grant.bytes;
  }
  /// The node has answered after `took`, or the client has given the part up.
  void give_back(const Grant& grant, bool delivered, Nanos took, Nanos now) {
    Share& share = share_of(grant.node);
    Held& held = grant.extra ? share.extra : share.own;
    --held.parts;
    held.bytes -= grant.bytes;
    if (grant.extra) return;
    if (took > 2 * kQuick) share.max = std::max(share.max / 2, least());
    if (took > kQuick || !delivered) return;
    share.max = std::min(2 * share.max, ring_bytes_ / 2);
    share.moved_at = now;
  }

 private:
  // The loader has at most 64 parts in the ring.
  static constexpr uint32_t kPartsMax = 32, kExtraPartsMax = 8;
  struct Held {
    uint64_t bytes = 0;
    uint32_t parts = 0;
    bool has_room(uint64_t more, uint64_t bytes_max, uint32_t parts_max) const {
      return bytes + more <= bytes_max && parts < parts_max;
    }
  };
  struct Share {
    uint64_t max = 0;
    Held own{}, extra{};
    Nanos moved_at{0};  // its last quick answer, or its first request after none
  };
  uint64_t least() const { return ring_bytes_ / 64; }
  Share& share_of(uint32_t node) {
    return shares_.try_emplace(node, Share{ring_bytes_ / 2}).first->second;
  }

  const uint64_t ring_bytes_;
  std::unordered_map<uint32_t, Share> shares_;  // by slot
};
}  // namespace terrace
