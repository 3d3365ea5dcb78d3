// An object's retention as the node stores it: in memory, and encoded in the object's header and
// row (docs/reference/formats.md 3.6). Pure functions.
#pragma once
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/retention.h"

namespace terrace {

inline constexpr size_t kRetentionRecordMin = 12;
/// Without a salt tag, which takes kSaltTagBytes more.
inline constexpr size_t kRetentionRecordMax =
    kRetentionRecordMin + kRetentionTypeBytesMax + kRetentionSessionBytesMax;
inline constexpr size_t kSaltTagBytes = 8;

/// Retention with an absolute time of expiry.
struct RetentionRecord {
  RetentionPriority priority = RetentionPriority::normal;
  bool pinned = false;
  uint32_t expires_s = 0;  // seconds since 1970; 0: never
  uint32_t turn = 0;
  std::string type;
  std::string session;
  uint64_t salt_tag = 0;
  bool operator==(const RetentionRecord&) const = default;
  bool plain() const { return *this == RetentionRecord(); }
};
/// The ttl starts at `now_s` (seconds since 1970).
RetentionRecord retention_record_of(const Retention& retention, int64_t now_s);
/// The factor by which the priority multiplies an object's value.
float weight_of(RetentionPriority priority);

std::string encode_retention(const RetentionRecord& kept);
/// Decodes the record at the beginning of `bytes` and sets `used` to its size. nullopt: too short,
/// or not encoded by encode_retention().
std::optional<RetentionRecord> decode_retention(std::string_view bytes, size_t* used);
}  // namespace terrace
