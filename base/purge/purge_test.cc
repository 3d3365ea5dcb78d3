// Goal: logs agree whatever the order of their merges, and the index selects what a plain scan of
// the purges selects. Method: seeded random purges, and cases written by hand.
#include <gtest/gtest.h>

#include <algorithm>

#include "base/purge/purge_rules.h"
#include "base/system/prng.h"

namespace terrace {
namespace {

Purge random_purge(Prng* random) {
  Purge purge{.tenant = "t" + std::to_string(random->below(2)), .number = 1 + random->below(50)};
  if (random->below(2) == 0) purge.ns = "n" + std::to_string(random->below(3));
  const uint64_t kind = random->below(8);
  if (kind < 3) purge.session = "s" + std::to_string(kind);
  if (kind >= 3 && kind < 6) purge.salt_tag = kind;
  purge.keeps_pinned = kind == 6;
  return purge;
}

bool plainly_selects(const Purge& purge, const PurgeTags& object) {
  return purge.tenant == object.tenant &&
         (purge.ns.empty() || purge.ns == object.ns || purge.ns == object.blocks_ns) &&
         (purge.session.empty() || purge.session == object.session) &&
         (purge.salt_tag == 0 || purge.salt_tag == object.salt_tag) &&
         !(purge.keeps_pinned && object.pinned);
}

TEST(PurgeLogTest, merges_in_any_order_give_one_log_which_survives_its_encoding) {
  for (uint64_t seed = 0; seed < 50; ++seed) {
    Prng random(seed);
    std::vector<Purge> purges(30);
    std::generate(purges.begin(), purges.end(), [&] { return random_purge(&random); });
    PurgeLog forward, backward;
    for (const Purge& purge : purges) forward.merge(PurgeLog(purge));
    for (auto at = purges.rbegin(); at != purges.rend(); ++at) backward.merge(PurgeLog(*at));
    EXPECT_TRUE(forward == backward) << seed;
    EXPECT_FALSE(forward.merge(backward)) << seed;
    EXPECT_EQ(PurgeLog::decode(forward.encode())->digest(), backward.digest()) << seed;
  }
  EXPECT_EQ(PurgeLog().digest(), 0u);
}

TEST(PurgeRulesTest, the_index_selects_what_a_scan_selects) {
  for (uint64_t seed = 0; seed < 50; ++seed) {
    Prng random(seed);
    PurgeRules rules;
    for (uint64_t generation = 1; generation <= 6; ++generation) {
      rules.learn(PurgeLog(random_purge(&random)), generation);
    }
    for (int i = 0; i < 200; ++i) {
      const Purge names = random_purge(&random);
      const std::string ns = "n" + std::to_string(random.below(4));
      const PurgeTags object{names.tenant, ns, names.ns, names.session, names.salt_tag, i % 3 == 0};
      const uint64_t generation = 1 + random.below(7);
      bool erased = false, forbidden = false;
      for (const Purge& purge : rules.log().purges()) {
        if (!plainly_selects(purge, object)) continue;
        erased |= generation <= rules.progress(purge)->generation;
        forbidden |= names.number < purge.number;
      }
      EXPECT_EQ(rules.index()->erases(object, generation) != nullptr, erased) << seed;
      EXPECT_EQ(rules.index()->forbids(object, names.number), forbidden) << seed;
    }
  }
}

TEST(PurgeRulesTest, a_full_log_costs_only_its_busiest_tenant_and_only_on_nodes_that_were_away) {
  const auto purges_of_sessions = [](uint64_t first, uint64_t end) {
    PurgeLog log;
    for (uint64_t number = first; number < end; ++number) {
      log.merge(PurgeLog({"busy", number, std::string(128, 'n'), std::to_string(number)}));
    }
    return log;
  };
  PurgeRules present, away;
  present.learn(PurgeLog({"quiet", 1, "", "kept"}), 0);
  for (uint64_t first = 1; first < 8000; first += 200) {
    present.learn(purges_of_sessions(first, first + 200), 10);
    present.advance(present.in_stage(PurgeStage::erasing));
  }
  EXPECT_LE(present.log().encode().size(), PurgeLog::kBytesMax);
  EXPECT_EQ(present.log().of_tenant("quiet").purges().size(), 1u);
  away.learn(present.log(), 10);
  const PurgeTags other{.tenant = "busy", .ns = "other"};
  EXPECT_EQ(present.index()->erases(other, 5), nullptr);
  EXPECT_NE(away.index()->erases(other, 5), nullptr);
  EXPECT_EQ(away.index()->erases(other, 11), nullptr);
  EXPECT_EQ(away.index()->erases({.tenant = "quiet", .ns = "other"}, 5), nullptr);
}

TEST(PurgeLogTest, the_tail_of_a_log_levels_a_log_that_has_its_head) {
  for (uint64_t seed = 0; seed < 50; ++seed) {
    Prng random(seed);
    PurgeLog head, all;
    for (int i = 0; i < 30; ++i) {
      const Purge purge = random_purge(&random);
      all.merge(PurgeLog(purge));
      if (purge.number < 40) head.merge(PurgeLog(purge));
    }
    const PurgeLog tail = all.after(head.newest());
    EXPECT_EQ(tail.purges().size() + head.purges().size(), all.purges().size()) << seed;
    EXPECT_TRUE(*PurgeLog::decode(all.encode(), {&head}) == tail) << seed;
    head.merge(tail);
    EXPECT_TRUE(head == all) << seed;
  }
}
}  // namespace
}  // namespace terrace
