// Goal: a prompt comes out whole, and only when its end has paused. Method: puts in any order.
#include "storage/publishing/growing_prompts.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {

void add_unit(GrowingPrompts* prompts, uint32_t unit, uint64_t before, int64_t time_s) {
  prompts->add({UnitKind::run, unit, before}, {unit, 1}, seconds(time_s));
}

std::vector<std::vector<uint32_t>> take_units(GrowingPrompts* prompts, int64_t time_s) {
  std::vector<std::vector<uint32_t>> all;
  for (const GrowingPrompts::Prompt& prompt : prompts->take_paused_since(seconds(time_s))) {
    std::vector<uint32_t>& units = all.emplace_back();
    for (const ObjectRef& object : prompt) units.push_back(object.id);
  }
  return all;
}

TEST(GrowingPromptsTest, a_prompt_waits_for_its_end) {
  GrowingPrompts prompts;
  add_unit(&prompts, 2, 1, 0);
  add_unit(&prompts, 1, 0, 1);
  add_unit(&prompts, 3, 2, 5);
  add_unit(&prompts, 4, 1, 6);  // a branch
  add_unit(&prompts, 5, 4, 9);
  EXPECT_TRUE(take_units(&prompts, 4).empty());
  EXPECT_EQ(take_units(&prompts, 8), (std::vector<std::vector<uint32_t>>{{3, 2, 1}}));
  add_unit(&prompts, 6, 0, 8);
  EXPECT_EQ(take_units(&prompts, 9), (std::vector<std::vector<uint32_t>>{{6}, {5, 4}}));
  EXPECT_TRUE(prompts.empty());
}

}  // namespace
}  // namespace terrace
