// Decides where a node may write for a fetch, and checks the bytes that it wrote. Pure: values in,
// values out; no thread, no I/O.
//
// An item is complete only when every requested byte arrived exactly once and matched its checksum.
// The node's reply alone is never enough.
#pragma once
#include <array>
#include <map>
#include <memory>
#include <span>
#include <vector>

#include "client/memory/checksum_job.h"
#include "client/session/namespaces.h"
#include "proto/fetch_items.h"
#include "proto/message_kind.h"

namespace terrace {

/// Disjoint ranges; neighbours merge.
class RangeSet {
 public:
  /// Returns false, and changes nothing, if `range` overlaps a range of the set.
  bool insert(ByteRange range);
  size_t size() const { return ranges_.size() + (only_.bytes > 0 ? 1 : 0); }

 private:
  ByteRange only_;                       // while there is one range: needs no allocation
  std::map<uint64_t, uint64_t> ranges_;  // begin -> end; empty while only_ is in use
};

class DeliveryCheck {
 public:
  using Item = WantedObject;
  DeliveryCheck(std::vector<Item> items, std::shared_ptr<const ObjectShape> shape);

  /// Checks that a write with `deliveries` may go to `targets`, and claims those bytes, each only
  /// once. kInternal: the targets differ from the request's fragments, or bytes were not requested
  /// or delivered before; the message names the position. After an error the fetch cannot go on.
  Status claim(std::span<const Delivery> deliveries, std::span<const RemoteSpan> targets);
  /// Checks claimed deliveries that have arrived. A mismatch fails the item with kDataLoss and
  /// counts in crc_failures(); the other items go on. `unit_sums` has the CRC32C of the bytes that
  /// arrived, one per length of unit_lengths(). `verify` = false ignores them.
  void check_delivered(std::span<const Delivery> deliveries, bool verify,
                       std::span<const uint32_t> unit_sums);
  /// The job that computes `unit_sums` from the engine's memory, if the transport has none.
  ChecksumJob checksums_of(std::span<const Delivery> deliveries, const RegionUses& memory) const;
  /// Appends the lengths of the deliveries' units, and of parts of units, in payload order.
  static void unit_lengths(std::span<const Delivery> deliveries, std::vector<uint32_t>* lengths);

  /// Number of layers, in need order, that are complete for every item. It stops at the first layer
  /// in which a failed item has wrong bytes.
  uint32_t layers_ready() const { return layers_ready_; }
  size_t items() const { return items_.size(); }
  std::span<const Item> wanted() const { return items_; }
  const ChunkKey& key(size_t item) const { return items_[item].key; }
  bool whole(size_t item) const;
  bool written(size_t item) const { return states_[item].claimed.size() > 0; }
  bool failed(size_t item) const { return states_[item].failed; }
  /// Bytes of all items that arrived and passed the check.
  uint64_t bytes_good() const { return bytes_good_; }
  /// The same by source tier.
  const std::array<uint64_t, kTierCount>& tier_bytes() const { return tier_bytes_; }
  uint64_t bytes_verified() const { return bytes_verified_; }
  uint64_t crc_failures() const { return crc_failures_; }

 private:
  static constexpr uint64_t kUnknown = ~uint64_t{0};
  struct ItemState {
    RangeSet claimed;
    uint64_t bytes_good = 0;
    bool failed = false;
    // Of raw objects: where each section starts, from its first delivery; kUnknown before.
    std::vector<uint64_t> section_starts;
  };
  Status check_delivery(const Delivery& delivery);
  bool matches(const Delivery& delivery, std::span<const uint32_t> unit_sums) const;
  void add_needed(const FragmentMap& map);
  void advance();

  const std::vector<Item> items_;
  const std::shared_ptr<const ObjectShape> shape_;
  std::vector<ItemState> states_;
  std::vector<uint64_t> missing_;  // bytes not yet received, by position in the need order
  uint32_t layers_ready_ = 0;
  std::array<uint64_t, kTierCount> tier_bytes_{};
  uint64_t bytes_good_ = 0, bytes_verified_ = 0, crc_failures_ = 0;
};

/// Whether two lists name the same bytes in the same order, even if they are divided differently.
bool same_spans(std::span<const RemoteSpan> a, std::span<const RemoteSpan> b);
}  // namespace terrace
