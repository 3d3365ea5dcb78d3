// Reads objects from files of the shared tier, with one request for each range of a file.
#pragma once
#include <sys/uio.h>

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/limits.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_object.h"
#include "storage/shared/segments/segment_format.h"

namespace terrace {

/// A bucket needs about as long for a request as for the transfer of a few MiB.
inline constexpr uint64_t kRangeBytes = 8 * kMiB;

struct MemberRange {
  uint32_t first = 0;
  uint32_t end = 0;
};
/// The range that has this member. A file has one range for each whole `range_bytes`, and at least
/// one. Pure.
MemberRange range_of_member(const SegmentIndex& index, uint32_t member, uint64_t range_bytes);

struct CopyRead {
  SharedPlace place;  // with its bytes, also for an object file
  uint32_t member = 0;
  std::vector<iovec> data;  // for all that follows the header
  /// kNotFound: the file is gone, or the copy is erased. kDataLoss: two reads have found damage.
  /// kFailedPrecondition: a later version wrote it. Other errors: those of the medium.
  Status result{};
  bool is_erased = false;
  ObjectHeader header{};  // if the result is OK
};

struct RangeRead {
  std::vector<CopyRead> copies;  // of one file, in its order; the request includes the gaps
  /// Set for a file that may have markers. They are read too, because a manifest may be late.
  std::optional<SegmentId> segment{};
};

/// Reads and verifies the copies. Blocking, so call it on a thread of
/// storage/shared/medium/shared_calls.h.
void read_ranges(SharedMedium* medium, std::span<RangeRead> ranges);
}  // namespace terrace
