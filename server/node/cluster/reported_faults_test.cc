#include "server/node/cluster/reported_faults.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {

LinkFault fault_of_host(size_t host) {
  return {LinkFault::Kind::no_session, std::to_string(host), "node", "why"};
}

TEST(ReportedFaultsTest, a_fault_ends_unless_its_client_repeats_it) {
  ReportedFaults reported;
  reported.add("a", fault_of_host(1), seconds(0));
  reported.add("a", fault_of_host(2), seconds(0));
  reported.add("a", fault_of_host(2), seconds(1));
  EXPECT_EQ(reported.list({}, seconds(1)).size(), 2u);
  EXPECT_EQ(reported.list({}, kFaultReportLifetime), std::vector{fault_of_host(2)});
}

TEST(ReportedFaultsTest, a_tenant_neither_sees_nor_displaces_the_faults_of_others) {
  ReportedFaults reported;
  for (size_t host = 0; host < 2 * ReportedFaults::kFaultsMax; ++host) {
    reported.add("a", fault_of_host(host), seconds(0));
  }
  reported.add("b", fault_of_host(1), seconds(0));
  EXPECT_EQ(reported.list("b", seconds(0)), std::vector{fault_of_host(1)});
  EXPECT_EQ(reported.list({}, seconds(0)).size(), ReportedFaults::kFaultsOfTenantMax + 1);
}
}  // namespace
}  // namespace terrace
