#include "cluster/links/link_health.h"

#include <algorithm>

namespace terrace {
namespace {
constexpr Nanos kLinkMemory = seconds(300);
constexpr Nanos kLinkDoubt = seconds(60);  // after a single late load
// The time until clients try the node again doubles with each late load from the second one on.
constexpr Nanos kLinkPauseFirst = seconds(5);
constexpr Nanos kLinkPauseMax = seconds(60);
/// It outlasts the longest pause, after which a link that is still slow has its next late load.
constexpr Nanos kLinkReportTime = kLinkPauseMax + seconds(20);
constexpr uint32_t kLinkStrikesMax = 6;
constexpr double kFailedShareMax = 0.1;
constexpr Nanos kSavePauseFirst = seconds(10);
constexpr Nanos kSaveProbeTime = seconds(30);
}  // namespace

void LinkRecord::late(Nanos waited, Nanos now, uint64_t bytes) {
  late_bytes_ = bytes;
  if (forgotten(now)) strikes_ = 0;
  if (strikes_ > 0 && now - waited < struck_at_) return;
  strikes_ = std::min(strikes_ + 1, kLinkStrikesMax);
  struck_at_ = now;
  recovered_ = false;
}

LinkHealth LinkRecord::health(Nanos now) const {
  if (recovered_ || forgotten(now)) return LinkHealth::good;
  const Nanos since = now - struck_at_;
  if (strikes_ == 1) return since < kLinkDoubt ? LinkHealth::doubtful : LinkHealth::good;
  const Nanos pause = std::min(kLinkPauseFirst * (1 << (strikes_ - 2)), kLinkPauseMax);
  return since < pause ? LinkHealth::avoided : LinkHealth::slow;
}

bool LinkRecord::is_recent(Nanos now) const {
  return strikes_ > 0 && now - struck_at_ < kLinkReportTime;
}

bool LinkRecord::forgotten(Nanos now) const {
  return strikes_ == 0 || now - struck_at_ >= kLinkMemory;
}

void SaveRecord::stored(Nanos now) {
  stored_.add(1, used_at_ = now);
}

void SaveRecord::failed(bool late, Nanos now) {
  if (pauses(now)) return;  // it began before the pause
  failed_.add(1, used_at_ = now);
  evidence_.add_up_to(2, late ? 2 : 1, now);
  const double share = failed_.at(now) / (failed_.at(now) + stored_.at(now));
  if (evidence_.at(now) < 1.5 || share < kFailedShareMax) return;
  pause_ = fails(now) ? std::min(2 * pause_, kLinkPauseMax) : kSavePauseFirst;
  paused_until_ = now + pause_;
}

bool SaveRecord::fails(Nanos now) const {
  return now - kSaveProbeTime < paused_until_;
}

bool SaveRecord::forgotten(Nanos now) const {
  return !fails(now) && now - kSaveProbeTime >= used_at_;
}
}  // namespace terrace
