#include "server/node/cluster/link_reports.h"

#include <algorithm>

#include "base/loop/period.h"

namespace terrace {
namespace {
constexpr size_t kReportingLinksMax = 16'384;
constexpr Nanos kLinksPollPeriod = milliseconds(250);
constexpr Nanos kReportWait = seconds(1);  // from the end of a load to its client's report
constexpr Nanos kDelayMemory = seconds(60);
constexpr double kDelaysOfSlow = 1.5, kDelaysMax = 4;
}  // namespace

LinkReports::Records& LinkReports::records_of(const Link& link) {
  if (!timer_.armed()) loop_->arm(&timer_, next_period_start(loop_->now(), kLinksPollPeriod));
  if (links_.size() >= kReportingLinksMax && !links_.contains(link)) return unkept_ = {};
  return links_[link];
}

void LinkReports::count_delay(DelayCause cause) {
  metrics_.load_delays[static_cast<size_t>(cause)].add();
  delays_.try_emplace(cause, kDelayMemory).first->second.add_up_to(kDelaysMax, 1, loop_->now());
}

void LinkReports::load_stopped(const Link& link, DelayCause cause, bool expired) {
  if (cause == DelayCause::link) return;
  if (expired) count_delay(cause);
  Stops& stops = records_of(link).stops;
  const uint32_t earlier = loop_->now() - stops.at < kReportWait ? stops.count : 0;
  stops = {earlier + 1, cause, expired, loop_->now()};
}

void LinkReports::late(const Link& link, Nanos waited, uint64_t bytes) {
  Records& records = records_of(link);
  Stops& stops = records.stops;
  const bool explained = stops.count > 0 && loop_->now() - stops.at < kReportWait + waited;
  const DelayCause cause = explained ? stops.cause : DelayCause::link;
  if (explained) --stops.count;
  if (!explained || !stops.counted) count_delay(cause);
  metrics_.late.add();
  late_log_.warning("event=load_late tenant=\"{}\" host={} waited_ms={} cause={}", link.first,
                    link.second, waited / milliseconds(1), name_of(cause));
  // A tenant's limit delays all its loads from this node, as a slow link does.
  if (cause > DelayCause::tenant_limit) return;
  records.load_cause = cause;
  records.loads.late(waited, loop_->now(), bytes);
  loop_->arm(&timer_, loop_->now());
}

void LinkReports::recovered(const Link& link) {
  if (const auto found = links_.find(link); found != links_.end()) found->second.loads.recovered();
}

void LinkReports::damaged(const Link& link, size_t objects) {
  metrics_.damaged.add(objects);
  damage_log_.warning("event=load_damaged tenant=\"{}\" host={} objects={}", link.first,
                      link.second, objects);
}

void LinkReports::saved(const Link& link) {
  records_of(link).saves.stored(loop_->now());
}

void LinkReports::save_late(const Link& link, DelayCause cause) {
  metrics_.late_saves[static_cast<size_t>(cause)].add();
  save_log_.warning("event=save_late tenant=\"{}\" host={} cause={}", link.first, link.second,
                    name_of(cause));
  latest_.late_save_cause = cause;
  Records& records = records_of(link);
  records.saves_are_late = true;
  records.save_cause = cause;
  records.saves.failed(true, loop_->now());
}

void LinkReports::save_refused(const Link& link, const Status& why) {
  metrics_.refused_saves.add();
  latest_.refusal = why;
  Records& records = records_of(link);
  records.saves_are_late = false;
  records.saves.failed(false, loop_->now());
}

LinkReports::Verdict LinkReports::verdict(const Link& link) const {
  const auto found = links_.find(link);
  if (found == links_.end()) return {};
  const Records& its = found->second;
  const LinkHealth of_saves = its.saves.pauses(loop_->now()) ? LinkHealth::slow : LinkHealth::good;
  return {std::max(its.loads.health(loop_->now()), of_saves), its.loads.timely_bytes()};
}

bool LinkReports::delays_loads(DelayCause cause) const {
  const auto found = delays_.find(cause);
  return found != delays_.end() && found->second.at(loop_->now()) >= kDelaysOfSlow;
}

LinkReports::Troubles LinkReports::troubles() const {
  Troubles now = latest_;
  for (const auto& [link, its] : links_) {
    if (!its.saves.fails(loop_->now())) continue;
    ++(its.saves_are_late ? now.late_save_links : now.refused_save_links);
  }
  return now;
}

std::vector<LinkFault> LinkReports::link_faults() const {
  const Nanos now = loop_->now();
  const bool has_several_late_loads = delays_loads(DelayCause::link);
  std::vector<LinkFault> faults;
  for (const auto& [link, its] : links_) {
    const bool has_late_loads = its.load_cause == DelayCause::link && its.loads.is_recent(now);
    if (has_late_loads && (has_several_late_loads || its.loads.health(now) >= LinkHealth::slow)) {
      faults.push_back({LinkFault::Kind::late_loads, link.second});
    }
    if (its.saves.fails(now) && its.saves_are_late && its.save_cause == DelayCause::link) {
      faults.push_back({LinkFault::Kind::late_saves, link.second});
    }
  }
  return faults;
}

void LinkReports::count_slow_links() {
  const Nanos now = loop_->now();
  std::erase_if(links_, [now](const auto& each) {
    const Records& its = each.second;
    return its.loads.forgotten(now) && its.saves.forgotten(now) &&
           (its.stops.count == 0 || now - its.stops.at >= kDelayMemory);
  });
  metrics_.slow_links.set(
      static_cast<uint64_t>(std::ranges::count_if(links_, [now](const auto& each) {
        const LinkRecord& loads = each.second.loads;
        return loads.health(now) >= LinkHealth::slow && loads.is_recent(now);
      })));
  if (!links_.empty()) loop_->arm(&timer_, next_period_start(now, kLinksPollPeriod));
}
}  // namespace terrace
