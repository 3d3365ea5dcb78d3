#include "cluster/tenant_rules.h"

#include <gtest/gtest.h>

#include <vector>

#include "base/system/prng.h"

namespace terrace {
namespace {

TEST(TenantRulesTest, merges_in_any_order_give_the_same_rules_which_survive_their_encoding) {
  for (uint64_t seed = 0; seed < 50; ++seed) {
    Prng random(seed);
    const auto name = [&random] { return std::string(random.below(3), 't'); };
    std::vector<TenantRules> changes(12);
    for (TenantRules& change : changes) {
      auto& limits = random.below(2) == 0 ? change.max_age_s : change.bytes_max;
      limits["t" + name()] = {random.below(4), random.below(100)};
      change.tokens["d" + name()] = name();
    }
    TenantRules forward, backward;
    for (const TenantRules& change : changes) forward.merge(change);
    for (size_t i = changes.size(); i > 0; --i) backward.merge(changes[i - 1]);
    EXPECT_FALSE(forward.merge(backward)) << seed;
    EXPECT_TRUE(*TenantRules::decode(forward.encode()) == backward) << seed;
  }
}

TEST(TenantRulesTest, an_old_copy_brings_back_neither_a_token_nor_a_limit) {
  TenantRules old, now;
  old.tokens["digest"] = "acme";
  old.max_age_s["acme"] = {1, 3600};
  now.tokens["digest"] = "";
  now.max_age_s["acme"] = {2, 0};
  EXPECT_FALSE(now.merge(old));
  EXPECT_TRUE(old.merge(now));
  EXPECT_EQ(old.digest(), now.digest());
}
}  // namespace
}  // namespace terrace
