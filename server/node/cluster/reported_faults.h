// The faults that clients have reported to this node, about any node. No clock. Thread-confined.
#pragma once
#include <map>
#include <optional>
#include <string>
#include <tuple>
#include <vector>

#include "cluster/links/link_faults.h"

namespace terrace {

class ReportedFaults {
 public:
  /// So that the status of a node fits into one message. One tenant cannot displace the others.
  static constexpr size_t kFaultsMax = 4096, kFaultsOfTenantMax = 1024;

  /// Keeps the fault for kFaultReportLifetime. Drops it if the node has too many.
  void add(const std::string& tenant, const LinkFault& fault, Nanos now);
  /// `tenant`: nullopt for all.
  std::vector<LinkFault> list(const std::optional<std::string>& tenant, Nanos now);

 private:
  struct Report {
    std::string detail;
    Nanos at{0};
  };
  /// By kind, host and node.
  using Reports = std::map<std::tuple<LinkFault::Kind, std::string, std::string>, Report>;
  void expire(Nanos now);

  std::map<std::string, Reports> by_tenant_;
  size_t count_ = 0;
  Nanos next_expiry_ = Nanos::min();
};
}  // namespace terrace
