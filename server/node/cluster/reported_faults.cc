#include "server/node/cluster/reported_faults.h"

namespace terrace {
namespace {
constexpr Nanos kReportExpiryPeriod = seconds(1);
}  // namespace

void ReportedFaults::expire(Nanos now) {
  next_expiry_ = now + kReportExpiryPeriod;
  for (auto& [tenant, reports] : by_tenant_) {
    count_ -= std::erase_if(
        reports, [now](const auto& each) { return now - each.second.at >= kFaultReportLifetime; });
  }
  std::erase_if(by_tenant_, [](const auto& each) { return each.second.empty(); });
}

void ReportedFaults::add(const std::string& tenant, const LinkFault& fault, Nanos now) {
  if (now >= next_expiry_) expire(now);
  Reports& reports = by_tenant_[tenant];
  const Reports::key_type link(fault.kind, fault.host, fault.node);
  if (!reports.contains(link)) {
    if (count_ >= kFaultsMax || reports.size() >= kFaultsOfTenantMax) return;
    ++count_;
  }
  reports[link] = {fault.detail, now};
}

std::vector<LinkFault> ReportedFaults::list(const std::optional<std::string>& tenant, Nanos now) {
  expire(now);
  std::vector<LinkFault> faults;
  for (const auto& [its_tenant, reports] : by_tenant_) {
    if (tenant && *tenant != its_tenant) continue;
    for (const auto& [link, report] : reports) {
      const auto& [kind, host, node] = link;
      faults.push_back({kind, host, node, report.detail});
    }
  }
  return faults;
}
}  // namespace terrace
