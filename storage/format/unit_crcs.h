// Computes the checksums of consecutive units of an object. It reads only their bytes and sizes,
// so any thread can do that while the store goes on. For one thread at a time.
#pragma once
#include <sys/uio.h>

#include <algorithm>
#include <cstdint>
#include <span>
#include <vector>

#include "base/geometry.h"
#include "base/limits.h"
#include "base/system/copy_crc32c.h"
#include "base/system/crc32c.h"

namespace terrace {

inline uint64_t unit_bytes(uint64_t section_bytes, uint32_t unit) {
  return std::min<uint64_t>(kCrcUnitBytes, section_bytes - uint64_t{unit} * kCrcUnitBytes);
}

struct UnitCrcs {
  ChunkKey key;
  std::span<const SectionSpec> sections;  // of the object; borrowed
  uint32_t section = 0;                   // of the first unit
  uint32_t first_unit = 0;                // in that section
  std::vector<iovec> memory{};            // of whole units, in order
  std::vector<uint32_t> crcs{};           // the result, as unit_crc()

  /// `source`, if given, is copied to `memory` in the same pass.
  void compute(const std::byte* source = nullptr) {
    crcs.clear();
    uint32_t in_section = section, unit = first_unit;
    size_t unit_left = 0;
    for (const iovec& run : memory) {
      std::span rest(static_cast<std::byte*>(run.iov_base), run.iov_len);
      while (!rest.empty()) {
        if (unit_left == 0) {
          for (; unit == units_of(sections[in_section].bytes); unit = 0) ++in_section;
          unit_left = unit_bytes(sections[in_section].bytes, unit);
          crcs.push_back(unit_crc_seed(key, in_section, unit++));
        }
        const size_t bytes = std::min(unit_left, rest.size());
        if (source == nullptr) {
          crcs.back() = crc32c(rest.first(bytes), crcs.back());
        } else {
          crcs.back() =
              copy_with_crc32c(rest.data(), {source, bytes}, crcs.back(), bytes >= kSectorBytes);
          source += bytes;
        }
        rest = rest.subspan(bytes);
        unit_left -= bytes;
      }
    }
  }
};
}  // namespace terrace
