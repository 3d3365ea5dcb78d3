// Goal: a node drops empty models that no session has open, and at its limit the model that was
// idle longest.
#include "server/node/namespaces/retirement_plan.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {

std::vector<NamespaceId> ids_of(std::initializer_list<uint32_t> numbers) {
  std::vector<NamespaceId> ids;
  for (const uint32_t number : numbers) ids.push_back(NamespaceId{number});
  return ids;
}

TEST(RetirementPlanTest, an_empty_namespace_stays_as_long_as_its_model) {
  const std::vector<NamespaceState> tenant = {
      {NamespaceId{1}, "stored", seconds(900), false, true},
      {NamespaceId{2}, "stored", seconds(900)},
      {NamespaceId{3}, "open", seconds(900), false, true},
      {NamespaceId{4}, "open", seconds(900), true, true},
      {NamespaceId{5}, "retired", seconds(900), false, true},
      {NamespaceId{6}, "retired", seconds(600), false, true},
      {NamespaceId{7}, "recent", seconds(599), false, true},
      {NamespaceId{8}, "shared", seconds(900), false, true, true},
      {NamespaceId{9}, "", seconds(900)},
      {NamespaceId{10}, "", seconds(900), false, true}};
  EXPECT_EQ(plan_unused(tenant, seconds(600)), ids_of({5, 6, 10}));
  EXPECT_EQ(plan_room(tenant, 1), ids_of({5, 6, 7, 10}));
}

TEST(RetirementPlanTest, the_limit_takes_whole_idle_models_and_never_files_or_pins) {
  std::vector<NamespaceState> tenant = {{NamespaceId{1}, "", seconds(9000)},
                                        {NamespaceId{2}, "pins", seconds(8000), false, false, true},
                                        {NamespaceId{3}, "pins", seconds(8000)},
                                        {NamespaceId{4}, "younger", seconds(10)},
                                        {NamespaceId{5}, "older", seconds(20)},
                                        {NamespaceId{6}, "older", seconds(30)},
                                        {NamespaceId{7}, "open", seconds(99), true}};
  EXPECT_EQ(plan_room(tenant, 1), ids_of({5, 6}));
  EXPECT_EQ(plan_room(tenant, 9), ids_of({5, 6, 4}));
  tenant.erase(tenant.begin() + 3, tenant.begin() + 6);
  EXPECT_EQ(plan_room(tenant, 9), ids_of({3}));
  tenant[2].label = true;
  EXPECT_EQ(plan_room(tenant, 9), ids_of({}));
}

TEST(RetirementPlanTest, after_a_restart_the_model_with_the_oldest_objects_retires) {
  const std::vector<NamespaceState> tenant = {
      {.id = NamespaceId{1}, .weights = "in use", .newest = 9},
      {.id = NamespaceId{2}, .weights = "trial", .newest = 3}};
  EXPECT_EQ(plan_room(tenant, 1), ids_of({2}));
}
}  // namespace
}  // namespace terrace
