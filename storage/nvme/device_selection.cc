#include "storage/nvme/device_selection.h"

#include <algorithm>
#include <cmath>

namespace terrace {
namespace {
constexpr double kQueueUnit = 8 << 20;      // this many queued bytes halve the score of a device
constexpr double kFullScore = 0.01;         // of a device without free space
constexpr double kTurnoverUnit = 1.0 / 64;  // so much more turnover halves the score of a device
constexpr double kSlowFactor = 8;
constexpr double kSlowUs = 20'000;  // shorter writes never count as slow
}  // namespace

std::vector<size_t> choose_devices(std::span<const DeviceLoad> devices, uint64_t bytes) {
  std::vector<std::pair<double, size_t>> scored;
  for (size_t i = 0; i < devices.size(); ++i) {
    const DeviceLoad& each = devices[i];
    if (!each.accepts || each.free_bytes < bytes || each.capacity_bytes == 0) continue;
    // By share, so that devices of different sizes become full at the same time.
    const double share =
        static_cast<double>(each.free_bytes) / static_cast<double>(each.capacity_bytes);
    const double queue = static_cast<double>(each.queued_bytes) / kQueueUnit;
    const double score = each.excess_turnover ? std::exp2(-*each.excess_turnover / kTurnoverUnit)
                                              : share + kFullScore;
    scored.emplace_back(-score / (1 + queue), i);
  }
  std::sort(scored.begin(), scored.end());
  std::vector<size_t> out;
  out.reserve(scored.size());
  for (const auto& [score, i] : scored) out.push_back(i);
  return out;
}

bool is_slow(std::span<const DevicePace> devices, size_t which) {
  if (!devices[which].measured || devices[which].write_us < kSlowUs) return false;
  std::vector<double> peers;
  for (size_t i = 0; i < devices.size(); ++i) {
    if (i != which && devices[i].measured) peers.push_back(devices[i].write_us);
  }
  if (peers.empty()) return false;
  const auto middle = peers.begin() + static_cast<std::ptrdiff_t>(peers.size() / 2);
  std::nth_element(peers.begin(), middle, peers.end());
  return devices[which].write_us > kSlowFactor * *middle;
}
}  // namespace terrace
