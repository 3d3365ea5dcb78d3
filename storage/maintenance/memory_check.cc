#include "storage/maintenance/memory_check.h"

#include <sys/stat.h>

#include <algorithm>
#include <string>

#include "base/limits.h"

namespace terrace {
namespace {

/// Of the program, its threads and its connections, measured without load.
constexpr uint64_t kProgramBytes = 64 * kMiB;
constexpr uint64_t kIndexBytes = 32 * kMiB;  // as MetadataStore promises
constexpr uint64_t kStatBlockBytes = 512;

/// The pages that the file has. Its size may be larger.
uint64_t allocated_bytes(const Fd& file) {
  struct stat found {};
  if (::fstat(file.get(), &found) != 0) return 0;
  return static_cast<uint64_t>(found.st_blocks) * kStatBlockBytes;
}

/// Rounds down what is left and up what is needed, so that the difference never seems to be none.
std::string mib(uint64_t bytes, bool up) {
  return std::to_string((bytes + (up ? kMiB - 1 : 0)) / kMiB) + " MiB";
}
}  // namespace

MemoryNeed memory_need(const StoreConfig& config, const RetainedSlabs& retained,
                       bool device_on_host) {
  MemoryNeed need;
  need.dram_bytes = config.dram_bytes;
  need.other_bytes = kProgramBytes + config.departures_bytes;
  if (!config.data_directory.empty()) need.other_bytes += config.staging_size() + kIndexBytes;
  if (device_on_host) need.other_bytes += config.hbm_bytes;
  for (const RetainedFile& slab : retained.files) need.present_bytes += allocated_bytes(slab.file);
  if (config.huge_pages) need.present_bytes += free_huge_page_bytes();
  return need;
}

Status check_memory(const MemoryNeed& need, const std::optional<MemoryLeft>& left) {
  const uint64_t more =
      need.dram_bytes - std::min(need.dram_bytes, need.present_bytes) + need.other_bytes;
  if (!left || more <= left->bytes) return ok_status();
  return error(StatusCode::kResourceExhausted,
               "dram_bytes=" + std::to_string(need.dram_bytes) + " (" + mib(need.dram_bytes, true) +
                   ") and " + mib(need.other_bytes, true) +
                   " for buffers and the program do not fit in memory: the " + left->of + " has " +
                   mib(left->bytes, false) + " left of " + mib(left->limit, false) +
                   "; lower dram_bytes, or give the node more memory");
}
}  // namespace terrace
