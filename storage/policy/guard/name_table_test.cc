#include "storage/policy/guard/name_table.h"

#include <gtest/gtest.h>

#include <map>
#include <random>

namespace terrace {
namespace {

TEST(NameTable, agrees_with_a_map_while_it_is_full) {
  for (const uint32_t names_max : {1U, 2U, 7U, 300U}) {
    std::mt19937_64 random(names_max);
    NameTable table(names_max);
    std::map<uint64_t, uint32_t> expected;
    for (uint32_t step = 0; step < 20'000; ++step) {
      const uint64_t name = (random() % (3 * uint64_t{names_max})) << 8;
      const auto known = expected.find(name);
      const bool is_known = known != expected.end();
      ASSERT_EQ(table.find(name), is_known ? known->second : NameTable::kNoItem) << step;
      if (is_known && expected.size() == names_max) {
        table.remove(name);
        expected.erase(known);
      } else if (!is_known && expected.size() < names_max) {
        table.add(name, step);
        expected[name] = step;
      }
      ASSERT_EQ(table.size(), expected.size());
    }
  }
}
}  // namespace
}  // namespace terrace
