// Goal: many nodes with a small lead are evidence, and one node with any lead is none.
#include "server/controller/exchange/fleet_lead.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {

TEST(FleetLeadTest, adds_up_recent_leads_and_bounds_each) {
  NodeTable nodes;
  nodes.seen("loud", seconds(0)).lead = 1e300;
  nodes.seen("broken", seconds(0)).lead = std::nan("");
  nodes.seen("of an earlier release", seconds(0));
  EXPECT_EQ(fleet_lead(nodes.all(), seconds(0)), kNodeLeadMax);
  const Nanos later = 2 * kLeadLifetime;
  EXPECT_EQ(fleet_lead(nodes.all(), later), 0);
  for (int node = 0; node < 9; ++node) nodes.seen(std::to_string(node), later).lead = 2;
  EXPECT_EQ(fleet_lead(nodes.all(), later), 6);
}
}  // namespace
}  // namespace terrace
