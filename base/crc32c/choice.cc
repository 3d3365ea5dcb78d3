#include "base/crc32c/choice.h"

#include <algorithm>
#include <cstdlib>
#include <span>
#include <string_view>

#include "base/check.h"
#include "base/clock.h"

namespace terrace {
namespace {

constexpr const char* kCrc32cVariable = "TERRACE_CRC32C";
constexpr size_t kProbeBytes = size_t{64} << 10;  // a unit, as most calls have
struct alignas(64) Line {
  std::byte bytes[64];
};
constexpr int kProbes = 6;
constexpr double kGain = 0.97;  // smaller differences are chance; then the simpler variant wins

/// The shortest time of several, because other threads may interrupt a probe.
template <class Probe>
Nanos shortest(Probe probe) {
  const SystemClock clock;
  Nanos best = Nanos::max();
  for (int i = 0; i < kProbes; ++i) {
    const Nanos begin = clock.now();
    probe();
    best = std::min(best, clock.now() - begin);
  }
  return best;
}

/// The variant for which `time_of` is the shortest.
template <class TimeOf>
const Crc32cVariant& fastest(const std::vector<Crc32cVariant>& variants, TimeOf time_of,
                             Nanos* time) {
  const Crc32cVariant* best = &variants.front();
  *time = time_of(*best);
  for (const Crc32cVariant& variant : std::span(variants).subspan(1)) {
    const Nanos now = time_of(variant);
    if (static_cast<double>(now.count()) >= kGain * static_cast<double>(time->count())) continue;
    best = &variant;
    *time = now;
  }
  return *best;
}

Crc32cChoice choose_for_process() {
  const std::vector<Crc32cVariant> variants = crc32c_variants();
  // The SDK runs in programs whose main() is not ours, so no configuration can pass this on.
  if (const char* const wanted = std::getenv(kCrc32cVariable); wanted != nullptr) {
    for (const Crc32cVariant& variant : variants) {
      if (variant.name == std::string_view(wanted)) return choose_crc32c({variant});
    }
  }
  return choose_crc32c(variants);
}
}  // namespace

Crc32cChoice choose_crc32c(const std::vector<Crc32cVariant>& variants) {
  TERRACE_CHECK(!variants.empty());
  const std::vector<Line> source(kProbeBytes / sizeof(Line));  // aligned, like most chunks
  std::vector<Line> target(source.size());
  const std::byte* const from = source.front().bytes;
  std::byte* const to = target.front().bytes;
  volatile uint32_t result = 0;  // keeps the compiler from leaving out the calls
  Crc32cChoice choice;
  Nanos time{};
  choice.sum = fastest(
      variants,
      [&](const Crc32cVariant& variant) {
        return shortest([&] { result = variant.sum(from, kProbeBytes, result); });
      },
      &time);
  choice.sum_gb_per_s =
      static_cast<double>(kProbeBytes) / static_cast<double>(std::max<int64_t>(1, time.count()));
  // ISA-L, the first one, copies through the caches. That looks fast only where the destination is
  // in a cache already.
  const std::vector<Crc32cVariant> fused(variants.begin() + 1, variants.end());
  if (fused.empty()) {
    choice.copy = variants.front();
    return choice;
  }
  choice.copy = fastest(
      fused,
      [&](const Crc32cVariant& variant) {
        return shortest([&] { result = variant.copy(to, from, kProbeBytes, result, true, from); });
      },
      &time);
  return choice;
}

const Crc32cChoice& crc32c_choice() {
  static const Crc32cChoice choice = choose_for_process();
  return choice;
}
}  // namespace terrace
