// What a client sets about an object's life: priority, TTL, pin and tags. Values.
#pragma once
#include <chrono>
#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"

namespace terrace {

/// Multiplies an object's value: low by 1/8, high by 8. High priority equals eight times as many
/// uses.
enum class RetentionPriority : uint8_t { normal = 0, low = 1, high = 2 };
const char* name_of(RetentionPriority priority);

inline constexpr size_t kRetentionTypeBytesMax = 16;
inline constexpr size_t kRetentionSessionBytesMax = 32;
inline constexpr std::chrono::seconds kRetentionTtlMax = std::chrono::hours(24 * 366);
/// Retention::type of a document for RAG. A node publishes it in the shared tier at once.
inline constexpr const char* kDocumentType = "document";
/// Retention::type of a sliding window or a state at the end of a turn. A node delays its write to
/// NVMe, and Client::report_replaced() applies to it.
inline constexpr const char* kCheckpointType = "checkpoint";

struct Retention {
  RetentionPriority priority = RetentionPriority::normal;
  /// From the commit on. Afterwards the object is a miss and its space is free again. 0: no limit.
  /// A restart does not prolong it. At most kRetentionTtlMax. An expired copy in the shared tier
  /// keeps its space until the next sweep.
  std::chrono::seconds ttl{0};
  /// Never evicted from its node, within the namespace's quota of pinned bytes. The TTL still ends
  /// it.
  bool pin = false;
  // Tags, for the eviction policy and for `terrace explain`.
  std::string type;       // "system", "document", "history", ...; printable ASCII
  uint32_t turn = 0;      // of the conversation
  std::string session;    // printable ASCII
  uint64_t salt_tag = 0;  // salt_tag_of() the request's cache_salt, for `terrace purge`; 0: none

  bool operator==(const Retention&) const = default;
  /// All fields have their defaults.
  bool plain() const { return *this == Retention(); }
  /// kInvalidArgument names the field and its limit.
  Status validate() const;
};

/// The first eight bytes of the salt's SHA-256 as a little-endian number, or 1 if they are zeros.
/// 0 for an empty salt.
uint64_t salt_tag_of(std::string_view cache_salt);
}  // namespace terrace
