// Quotas, ttl, notes and refusals of the index store.
#include <limits>

#include "proto/index_limits.h"
#include "server/index/store/catalog.h"
#include "tests/vectors/store_rig.h"

namespace terrace::vectors {
namespace {

uint64_t room_for(uint64_t entries) {
  return scope_cost("t", "s") + entries * entry_cost(8, 0);
}

TEST(IndexRules, EvictsTheLeastWorthAndUseThenTheOlder) {
  StoreRig rig;
  rig.options.default_quota_bytes = room_for(4);
  rig.open();
  ASSERT_TRUE(rig.add(1, 1, 3).ok());
  ASSERT_TRUE(rig.add(2, 3).ok());
  ASSERT_TRUE(rig.update(2, true).ok());
  rig.open();
  ASSERT_TRUE(rig.add(5, 1, 2).ok());
  EXPECT_EQ(rig.ids(), (Ids{1, 2, 4, 5}));
  ASSERT_TRUE(rig.add(6, 1, 9).ok());
  EXPECT_EQ(rig.ids(), (Ids{1, 2, 5, 6}));
  for (int i = 0; i < 2; ++i) ASSERT_TRUE(rig.update(2, true).ok());  // log(5) > 2 * log(2)
  ASSERT_TRUE(rig.add(7, 1, 0.01F).ok());  // gets in, though all others rank higher
  EXPECT_EQ(rig.ids(), (Ids{1, 2, 6, 7}));
  ASSERT_TRUE(rig.add(6).ok());  // a replacement needs no room
  EXPECT_EQ(rig.stats().evicted, 3U);
  EXPECT_EQ(rig.add(10, 5).code(), StatusCode::kResourceExhausted);
  rig.options.default_quota_bytes = 0;
  rig.open();
  EXPECT_EQ(rig.ids(), (Ids{1, 2, 6, 7}));
}

TEST(IndexRules, ATenantNeverEvictsAnother) {
  StoreRig rig;
  rig.options.memory_bytes = room_for(3) + room_for(2);
  rig.open();
  ASSERT_TRUE(rig.add(1, 3, 0.01F).ok());
  rig.tenant = "u";
  for (uint64_t id = 10; id < 20; ++id) ASSERT_TRUE(rig.add(id, 1, 100).ok());
  EXPECT_EQ(rig.ids(), (Ids{18, 19}));
  rig.tenant = "v";
  EXPECT_EQ(rig.add(1).code(), StatusCode::kResourceExhausted);
  rig.tenant = "t";
  EXPECT_EQ(rig.ids(), (Ids{1, 2, 3}));
  rig.store->set_quotas({{"t", room_for(2)}}, 0);
  ASSERT_TRUE(rig.add(4).ok());
  EXPECT_EQ(rig.ids(), (Ids{3, 4}));
}

TEST(IndexRules, ScopesAndNotesStayWithinTheQuota) {
  StoreRig rig;
  rig.options.default_quota_bytes = 20'000;
  rig.open();
  const std::string note(kIndexNoteBytesMax, 'n');
  for (uint64_t i = 0; i < 300; ++i) {
    rig.scope = std::to_string(i);
    ASSERT_TRUE(i % 3 == 0 || rig.add(i).ok());
    ASSERT_TRUE(rig.update(i, true, note, note).ok());
    ASSERT_LE(rig.stats().bytes, 20'000U);
  }
  EXPECT_GT(rig.stats().bytes, 18'000U);
  EXPECT_EQ(rig.ids(), Ids{299});
}

TEST(IndexRules, TtlRunsAcrossARestartAndExpiredEntriesLeaveFirst) {
  StoreRig rig;
  rig.options.default_quota_bytes = room_for(3);
  rig.open();
  ASSERT_TRUE(rig.add(1, 1, 1, std::numeric_limits<uint64_t>::max()).ok());
  ASSERT_TRUE(rig.add(2, 2, 100, 1000).ok());
  rig.now_ms += 999;
  rig.open();
  EXPECT_EQ(rig.ids(), (Ids{1, 2, 3}));
  rig.now_ms += 1;
  EXPECT_EQ(rig.ids(), Ids{1});
  ASSERT_TRUE(rig.add(4, 2).ok());
  EXPECT_EQ(rig.stats().expired, 2U);
  rig.now_ms -= 1000;
  rig.open();
  EXPECT_EQ(rig.ids(), (Ids{1, 4, 5}));
}

TEST(IndexRules, KeepsTheLastNotes) {
  StoreRig rig;
  rig.options.log_bytes_min = 0;
  rig.open();
  ASSERT_TRUE(rig.add(1).ok());
  const size_t count = kIndexScopeNotesKept + 5;
  for (size_t i = 0; i < count; ++i) {
    ASSERT_TRUE(rig.update(1, false, std::to_string(i), std::to_string(i)).ok());
  }
  const uint64_t log = rig.notes().log();
  rig.store->settle();
  const uint64_t bytes = rig.stats().bytes;
  rig.open();
  EXPECT_EQ(rig.stats().bytes, bytes);
  EXPECT_EQ(rig.notes(log + 1, count).notes(0), "5");
  const proto::IndexReadNotesReply last = rig.notes(log, count - 1);
  EXPECT_EQ(last.sequence(), count);
  EXPECT_TRUE(std::ranges::equal(last.notes(), std::vector{std::to_string(count - 1)}));
  EXPECT_EQ(rig.search(vector_of(1), 1)->neighbors(0).notes(0),
            std::to_string(count - kIndexEntryNotesKept));
  rig.remove({});
  EXPECT_EQ(rig.notes().log(), 0U);
  ASSERT_TRUE(rig.add(1).ok());
  EXPECT_NE(rig.notes().log(), log);
}

TEST(IndexRules, RefusesBadInputAndNamesTheCause) {
  StoreRig rig;
  rig.open();
  ASSERT_TRUE(rig.add(1).ok());
  const auto refuses = [&](const Status& status, const std::string& cause) {
    EXPECT_EQ(status.code(), StatusCode::kInvalidArgument) << cause;
    EXPECT_NE(status.message().find(cause), std::string::npos) << status.message();
  };
  const auto add_with = [&](std::span<const float> vector, const auto& spoil) {
    auto entries = rig.request<proto::IndexAddRequest>();
    add_to(&entries, 2, vector_of(2, vector.size()));
    spoil(add_to(&entries, 3, vector), &entries);
    return rig.add(entries);
  };
  const auto as_is = [](auto*, auto*) {};
  const std::pair<std::vector<float>, const char*> bad[] = {
      {std::vector<float>(8), "all zero"},
      {std::vector<float>(8, NAN), "NaN"},
      {std::vector<float>(8, INFINITY), "infinite"},
      {{}, "0 dimensions"},
      {std::vector<float>(kIndexDimensionsMax + 1, 1), "4097 dimensions"}};
  for (const auto& [vector, cause] : bad) {
    refuses(add_with(vector, as_is), cause);
    refuses(rig.search(vector, 1).status(), cause);
  }
  const std::vector<float> good = vector_of(3);
  refuses(add_with(good, [](auto*, auto* all) { all->mutable_vectors()->pop_back(); }), "need 64");
  refuses(add_with(good, [](auto* one, auto*) { one->set_worth(-1); }), "worth");
  refuses(add_with(good, [](auto* one, auto*) { one->set_worth(NAN); }), "worth");
  refuses(add_with(good, [](auto* one, auto*) { one->set_key(std::string(65, 'k')); }), "key");
  refuses(add_with(good, [](auto* one, auto*) { one->set_data(std::string(4097, 'd')); }), "data");
  refuses(rig.search(good, 0).status(), "count");
  refuses(rig.search(good, kIndexNeighborsMax + 1).status(), "count");
  refuses(rig.update(1, true, std::string(129, 'n')), "note of the entry");
  refuses(rig.update(1, true, "", std::string(129, 'n')), "note of the scope");
  EXPECT_EQ(add_with(vector_of(3, 9), as_is).code(), StatusCode::kFailedPrecondition);
  EXPECT_EQ(rig.search(vector_of(3, 9), 1).status().code(), StatusCode::kFailedPrecondition);
  EXPECT_EQ(rig.ids(), Ids{1});

  for (const float extreme : {3e38F, 1e-45F}) {
    ASSERT_TRUE(add_with(std::vector<float>(8, extreme), as_is).ok());
    EXPECT_NEAR(rig.search(std::vector<float>(8, 1), 1)->neighbors(0).similarity(), 1, 1e-6);
  }
  rig.remove({1, 2, 3});
  EXPECT_TRUE(add_with(vector_of(3, 9), as_is).ok());
  rig.scope.assign(kIndexScopeBytesMax + 1, 's');
  refuses(rig.add(1), "scope");
}
}  // namespace
}  // namespace terrace::vectors
