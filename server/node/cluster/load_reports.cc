#include "server/node/cluster/load_reports.h"

#include <algorithm>

namespace terrace {
namespace {
constexpr size_t kReportingLinksMax = 16'384;
}

void LoadReports::late(const Link& link, Nanos waited) {
  metrics_.late.add();
  late_log_.warning("event=load_late tenant=\"{}\" host={} waited_ms={}", link.first, link.second,
                    waited / milliseconds(1));
  if (links_.size() >= kReportingLinksMax && !links_.contains(link)) return;
  links_[link].late(waited, loop_->now());
  if (!timer_.armed()) loop_->arm(&timer_, loop_->now());
}

void LoadReports::recovered(const Link& link) {
  if (const auto found = links_.find(link); found != links_.end()) found->second.recovered();
}

void LoadReports::damaged(const Link& link, size_t objects) {
  metrics_.damaged.add(objects);
  damage_log_.warning("event=load_damaged tenant=\"{}\" host={} objects={}", link.first,
                      link.second, objects);
}

LinkHealth LoadReports::health(const Link& link) const {
  const auto found = links_.find(link);
  return found == links_.end() ? LinkHealth::good : found->second.health(loop_->now());
}

void LoadReports::count_slow_links() {
  const Nanos now = loop_->now();
  std::erase_if(links_, [now](const auto& each) { return each.second.forgotten(now); });
  metrics_.slow_links.set(static_cast<uint64_t>(std::ranges::count_if(
      links_, [now](const auto& each) { return each.second.health(now) >= LinkHealth::slow; })));
  if (!links_.empty()) loop_->arm(&timer_, now + milliseconds(250));
}
}  // namespace terrace
