// What a client says about an object when it puts it: its worth and its retention. Encodes and
// decodes the optional fields of the header (docs/reference/formats.md 3.6, 3.7). Pure functions.
#pragma once
#include <cstdint>
#include <optional>
#include <string>

#include "storage/format/object_format.h"
#include "storage/format/retention_record.h"

namespace terrace {

// Bits of ObjectHeader::optional_features. The optional fields have the data of the features in the
// order of the bits, so a build that knows only the lower bits finds their data.

/// In the shared tier: the digest of the object's namespace.
inline constexpr uint32_t kFeatureNamespaceDigest = 1;
inline constexpr uint32_t kFeatureRetention = 2;
inline constexpr uint32_t kFeatureWorth = 4;
/// In the shared tier: the stamp of base/purge/purge_rules.h.
inline constexpr uint32_t kFeaturePurgeStamp = 8;
/// In the shared tier: RetentionRecord::saved_s. Earlier releases read no record that contains it.
inline constexpr uint32_t kFeatureSaveTime = 16;
inline constexpr size_t kWorthRecordBytes = 4;

/// What a client says about an object's worth.
struct WorthHint {
  uint64_t recompute_us = 0;  // time to compute it again; 0: unknown, estimated from its size
  float importance = 1;       // 0 to 1: the share of recompute_us that its loss would cost
  bool operator==(const WorthHint&) const = default;
};

/// Encodes the hint in four bytes; 0 if the client gave none. The recompute time is exact to 1 us
/// below half a second and to one part in 2^18 above, and at most 35 years. Importance is exact to
/// half a percent; it becomes 0 only if it was 0.
uint32_t pack_worth(const WorthHint& worth);
/// nullopt if pack_worth() cannot have returned `packed`.
std::optional<WorthHint> unpack_worth(uint32_t packed);

struct ObjectHints {
  std::optional<RetentionRecord> kept;  // nullopt: the client gave none
  uint32_t worth = 0;                   // packed
  std::optional<uint64_t> purge_stamp{};
  bool operator==(const ObjectHints&) const = default;
};
/// Reads the hints of any header. Hints that cannot be decoded count as not given.
ObjectHints hints_of(const ObjectHeader& header);
/// Appends the hints to the existing optional fields, which must have lower bits. Default values
/// take no bytes.
void add_hints(ObjectHeader* header, const RetentionRecord& kept, uint32_t worth);
/// Appends the stamp, after add_hints().
void add_purge_stamp(ObjectHeader* header, uint64_t stamp);
/// Appends all hints in their form for the shared tier.
void add_shared_hints(ObjectHeader* header, const ObjectHints& hints);
/// Replaces all optional fields of a local header by the hints.
void set_hints(ObjectHeader* header, const RetentionRecord& kept, uint32_t worth);
}  // namespace terrace
