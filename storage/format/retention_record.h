// An object's retention as the node stores it: in memory, and encoded in the object's header and
// row (docs/reference/formats.md 3.6). Pure functions.
#pragma once
#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/retention.h"

namespace terrace {

inline constexpr size_t kRetentionRecordMin = 12;
/// Without RetentionRecord::further_bytes().
inline constexpr size_t kRetentionRecordMax =
    kRetentionRecordMin + kRetentionTypeBytesMax + kRetentionSessionBytesMax;

/// Retention with an absolute time of expiry.
struct RetentionRecord {
  RetentionPriority priority = RetentionPriority::normal;
  bool pinned = false;
  uint32_t expires_s = 0;  // seconds since 1970; 0: never
  uint32_t turn = 0;
  std::string type;
  std::string session;
  uint64_t salt_tag = 0;
  uint32_t saved_s = 0;  // when an engine saved it, if it expires; 0: unknown
  bool operator==(const RetentionRecord&) const = default;
  bool plain() const { return *this == RetentionRecord(); }
  /// Of the encoded salt tag and time of the save.
  size_t further_bytes() const { return (salt_tag != 0 ? 8U : 0U) + (saved_s != 0 ? 4U : 0U); }
  /// Lets the object expire `max_age` after its save, at the latest. Without `saved_s`, it counts
  /// as saved `max_age` before its expiry, and at `latest_save_s` at the latest. 0: no limit.
  void limit_age(std::chrono::seconds max_age, int64_t latest_save_s);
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
