#include "storage/format/retention_record.h"

#include <algorithm>

#include "base/bytes.h"
#include "base/text/ascii.h"

namespace terrace {
namespace {
constexpr uint8_t kPinned = 1;
constexpr uint8_t kSalted = 2;
constexpr uint8_t kDated = 4;

uint32_t record_time(int64_t unix_s) {
  return static_cast<uint32_t>(std::clamp<int64_t>(unix_s, 1, ~uint32_t{0}));
}
}  // namespace

void RetentionRecord::limit_age(std::chrono::seconds max_age, int64_t latest_save_s) {
  if (max_age.count() == 0) return;
  if (expires_s != 0) latest_save_s = std::min(latest_save_s, expires_s - max_age.count());
  if (saved_s == 0) saved_s = record_time(latest_save_s);
  const uint32_t end_s = record_time(saved_s + max_age.count());
  if (expires_s == 0 || expires_s > end_s) expires_s = end_s;
}

RetentionRecord retention_record_of(const Retention& retention, int64_t now_s) {
  RetentionRecord kept;
  kept.priority = retention.priority;
  kept.pinned = retention.pin;
  kept.turn = retention.turn;
  kept.type = retention.type;
  kept.session = retention.session;
  kept.salt_tag = retention.salt_tag;
  if (retention.ttl.count() > 0) {
    kept.expires_s = record_time(std::max<int64_t>(0, now_s) + retention.ttl.count());
  }
  return kept;
}

float weight_of(RetentionPriority priority) {
  switch (priority) {
    case RetentionPriority::low:
      return 0.125f;
    case RetentionPriority::high:
      return 8;
    case RetentionPriority::normal:
      break;
  }
  return 1;
}

std::string encode_retention(const RetentionRecord& kept) {
  ByteWriter out;
  out.u8((kept.pinned ? kPinned : 0) | (kept.salt_tag != 0 ? kSalted : 0) |
         (kept.saved_s != 0 ? kDated : 0));
  out.u8(static_cast<uint8_t>(kept.priority));
  out.u8(static_cast<uint8_t>(kept.type.size()));
  out.u8(static_cast<uint8_t>(kept.session.size()));
  out.u32(kept.expires_s);
  out.u32(kept.turn);
  out.raw(kept.type);
  out.raw(kept.session);
  if (kept.salt_tag != 0) out.u64(kept.salt_tag);
  if (kept.saved_s != 0) out.u32(kept.saved_s);
  return out.take();
}

std::optional<RetentionRecord> decode_retention(std::string_view bytes, size_t* used) {
  if (bytes.size() < kRetentionRecordMin) return std::nullopt;
  ByteReader in(bytes);
  RetentionRecord kept;
  const uint8_t flags = in.u8();
  const uint8_t priority = in.u8();
  const uint8_t type = in.u8();
  const uint8_t session = in.u8();
  const bool salted = (flags & kSalted) != 0;
  const bool dated = (flags & kDated) != 0;
  const bool good = (flags & ~(kPinned | kSalted | kDated)) == 0 &&
                    priority <= static_cast<uint8_t>(RetentionPriority::high) &&
                    type <= kRetentionTypeBytesMax && session <= kRetentionSessionBytesMax;
  if (!good) return std::nullopt;
  kept.pinned = (flags & kPinned) != 0;
  kept.priority = static_cast<RetentionPriority>(priority);
  kept.expires_s = in.u32();
  kept.turn = in.u32();
  kept.type = in.raw(type);
  kept.session = in.raw(session);
  if (salted) kept.salt_tag = in.u64();
  if (dated) kept.saved_s = in.u32();
  if (!in.ok() || (salted && kept.salt_tag == 0) || (dated && kept.saved_s == 0)) {
    return std::nullopt;
  }
  *used = bytes.size() - in.left();
  if (!is_printable_ascii(kept.type) || !is_printable_ascii(kept.session)) return std::nullopt;
  return kept;
}
}  // namespace terrace
