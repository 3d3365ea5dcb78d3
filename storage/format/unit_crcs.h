// Computes the checksums of consecutive units of a section. It refers to nothing but their bytes,
// so any thread can do that while the store goes on. For one thread at a time.
#pragma once
#include <sys/uio.h>

#include <algorithm>
#include <cstdint>
#include <span>
#include <vector>

#include "base/limits.h"
#include "base/system/crc32c.h"

namespace terrace {

struct UnitCrcs {
  ChunkKey key;
  uint32_t section = 0;
  uint32_t first_unit = 0;
  std::vector<iovec> memory{};   // of the units, in order; only the last one may be short
  std::vector<uint32_t> crcs{};  // the result, as unit_crc()

  void compute() {
    crcs.clear();
    size_t unit_left = 0;
    for (const iovec& run : memory) {
      std::span rest(static_cast<const std::byte*>(run.iov_base), run.iov_len);
      while (!rest.empty()) {
        if (unit_left == 0) {
          crcs.push_back(
              unit_crc_seed(key, section, first_unit + static_cast<uint32_t>(crcs.size())));
          unit_left = kCrcUnitBytes;
        }
        const size_t bytes = std::min(unit_left, rest.size());
        crcs.back() = crc32c(rest.first(bytes), crcs.back());
        rest = rest.subspan(bytes);
        unit_left -= bytes;
      }
    }
  }
};
}  // namespace terrace
