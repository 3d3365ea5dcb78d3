#include "base/retention.h"

#include <algorithm>

#include "base/bytes.h"
#include "base/identity.h"

namespace terrace {
namespace {

Status check_text(const char* field, const std::string& text, size_t bytes_max) {
  if (text.size() > bytes_max) {
    return error(StatusCode::kInvalidArgument, std::string("retention: ") + field + " of " +
                                                   std::to_string(text.size()) +
                                                   " bytes; at most " + std::to_string(bytes_max));
  }
  const bool printable =
      std::all_of(text.begin(), text.end(), [](char c) { return c >= ' ' && c <= '~'; });
  if (printable) return ok_status();
  return error(StatusCode::kInvalidArgument,
               std::string("retention: ") + field + " is not printable ASCII");
}
}  // namespace

const char* name_of(RetentionPriority priority) {
  switch (priority) {
    case RetentionPriority::low:
      return "low";
    case RetentionPriority::high:
      return "high";
    case RetentionPriority::normal:
      break;
  }
  return "normal";
}

uint64_t salt_tag_of(std::string_view cache_salt) {
  if (cache_salt.empty()) return 0;
  const ChunkKey hash = sha256(cache_salt);
  const std::string_view bytes(reinterpret_cast<const char*>(hash.digest.data()), sizeof(uint64_t));
  return std::max<uint64_t>(ByteReader(bytes).u64(), 1);
}

Status Retention::validate() const {
  if (priority > RetentionPriority::high) {
    return error(StatusCode::kInvalidArgument, "retention: priority " +
                                                   std::to_string(static_cast<unsigned>(priority)) +
                                                   "; 0 (normal), 1 (low) or 2 (high)");
  }
  if (ttl.count() < 0 || ttl > kRetentionTtlMax) {
    return error(StatusCode::kInvalidArgument, "retention: ttl of " + std::to_string(ttl.count()) +
                                                   " s; 0 (none) to " +
                                                   std::to_string(kRetentionTtlMax.count()));
  }
  TERRACE_RETURN_IF_ERROR(check_text("type", type, kRetentionTypeBytesMax));
  return check_text("session", session, kRetentionSessionBytesMax);
}
}  // namespace terrace
