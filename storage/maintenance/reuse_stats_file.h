// The file with a policy's reuse statistics in the data directory (docs/reference/formats.md 3.8).
// If it is lost, predictions are less accurate, but no data is lost. Blocking; any thread.
#pragma once
#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"
#include "storage/policy/reuse_stats.h"

namespace terrace {

inline constexpr const char* kReuseStatsFile = "USES";

struct ReuseStatsFile {
  int64_t taken_s = 0;  // when `memory` was collected: wall clock, seconds since 1970
  ReuseStats memory;
  bool operator==(const ReuseStatsFile&) const = default;
};
std::string encode_uses(const ReuseStatsFile& file);
/// kDataLoss: damaged, or another kind of file. kFailedPrecondition: a later version wrote it.
StatusOr<ReuseStatsFile> decode_uses(std::string_view bytes);
/// Replaces the file atomically.
Status write_uses(const std::string& directory, const ReuseStatsFile& file);
/// kNotFound: there is no file. Other errors: those of decode_uses() or of the file system.
StatusOr<ReuseStatsFile> read_uses(const std::string& directory);
}  // namespace terrace
