#include "cluster/link_health.h"

#include <algorithm>

namespace terrace {
namespace {
constexpr Nanos kLinkMemory = seconds(300);
constexpr Nanos kLinkDoubt = seconds(60);  // after a single late load
// The time until clients try the node again doubles with each late load from the second one on.
constexpr Nanos kLinkPauseFirst = seconds(5);
constexpr Nanos kLinkPauseMax = seconds(60);
constexpr uint32_t kLinkStrikesMax = 6;
}  // namespace

void LinkRecord::late(Nanos waited, Nanos now) {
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

bool LinkRecord::forgotten(Nanos now) const {
  return strikes_ == 0 || now - struck_at_ >= kLinkMemory;
}
}  // namespace terrace
