// Finds the fastest way to compute a CRC32C on this CPU, by measuring all of them. Thread-safe.
#pragma once
#include "base/crc32c/variants.h"

namespace terrace {

struct Crc32cChoice {
  Crc32cVariant sum{};      // for bytes that stay where they are
  Crc32cVariant copy{};     // for copies
  double sum_gb_per_s = 0;  // as measured, in a cache
};

/// The choice of this process. The first call measures, which takes about half a millisecond. The
/// environment variable TERRACE_CRC32C forces a variant by its name; a name that this CPU cannot
/// run is ignored.
const Crc32cChoice& crc32c_choice();
/// Measures the variants, which must not be empty.
Crc32cChoice choose_crc32c(const std::vector<Crc32cVariant>& variants);
}  // namespace terrace
