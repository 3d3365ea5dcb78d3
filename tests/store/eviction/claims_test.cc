// Goal: under every policy, claimed units leave a full store first and harm nothing behind them.
// Method: a store without devices and with a manual clock, which holds eight units.
#include <gtest/gtest.h>

#include "storage/chunk_store.h"
#include "storage/maintenance/purger.h"
#include "tests/sim/store_driver.h"

namespace terrace {
namespace {
using testing::TestObject;

class ClaimsTest : public ::testing::TestWithParam<PolicyKind> {
 protected:
  static constexpr uint64_t kShards = 2;
  using Units = std::vector<uint64_t>;

  void SetUp() override {
    StoreConfig config;
    config.dram_bytes = 8 * kShards * kMiB;
    config.policy = GetParam();
    config.watermark_permille = 0;
    config.populate_memory = false;
    config.huge_pages = config.transparent_huge_pages = false;
    store_ = *ChunkStore::open(config, loop_.get(), std::vector<NvmeDevice>(), nullptr);
    driver_.emplace(store_.get(), [this] {
      clock_.advance(microseconds(200));
      loop_->turn(Nanos(0));
      return true;
    });
    store_->purger().guard().set_owner(driver_->ns, {"tenant", "model"});
  }
  void TearDown() override { EXPECT_TRUE(driver_->close().ok()); }

  static TestObject object(uint64_t unit, uint64_t shard) {
    return TestObject(unit * kShards + shard, {kMiB - 4096});
  }
  PutSpec spec_of(uint64_t unit, uint64_t shard, uint64_t before) const {
    PutSpec spec = driver_->spec_of(object(unit, shard), Durability::memory);
    spec.position = {UnitKind::run, unit, before};
    spec.retention.pin = unit == pinned_;
    return spec;
  }
  void put(const Units& units, uint64_t before = 0) {
    clock_.advance(seconds(11));
    for (const uint64_t unit : units) {
      for (uint64_t shard = 0; shard < kShards; ++shard) {
        ASSERT_TRUE(driver_->put(object(unit, shard), spec_of(unit, shard, before)).ok());
      }
      before = unit;
    }
  }
  static std::vector<ChunkKey> keys_of(const Units& units) {
    std::vector<ChunkKey> keys;
    for (const uint64_t unit : units) keys.push_back(object(unit, 0).key);
    return keys;
  }
  void claim(const Units& units) { store_->claim(driver_->ns, keys_of(units)); }
  /// Of the units below 20, which have all their shards or none.
  Units stored() {
    Units units;
    for (uint64_t unit = 1; unit < 20; ++unit) {
      const bool has_first = store_->find(driver_->ns, object(unit, 0).key).has_value();
      EXPECT_EQ(store_->find(driver_->ns, object(unit, 1).key).has_value(), has_first) << unit;
      if (has_first) units.push_back(unit);
    }
    return units;
  }

  ManualClock clock_;
  std::unique_ptr<Loop> loop_ = *Loop::create({.ring_entries = 64}, &clock_);
  std::unique_ptr<ChunkStore> store_;
  std::optional<testing::StoreDriver> driver_;
  uint64_t pinned_ = 0;
};

TEST_P(ClaimsTest, a_claimed_prefix_leaves_first_and_its_end_stays_reachable) {
  put({1, 2, 3, 4});
  put({5, 6, 7, 8});
  claim({5, 6, 7});
  EXPECT_EQ(stored().size(), 8U);
  put({20, 21, 22});
  EXPECT_EQ(stored(), (Units{1, 2, 3, 4, 8}));
  EXPECT_EQ(store_->metrics().claimed_evictions.get(), 3 * kShards);
  EXPECT_TRUE(store_->take_displacements().empty());
  put({5, 6, 7});
  EXPECT_EQ(stored(), (Units{1, 5, 6, 7, 8}));
}

TEST_P(ClaimsTest, a_use_ends_a_claim) {
  put({1, 2, 3, 4});
  put({5, 6, 7, 8});
  claim({5, 6, 7, 8});
  store_->touch(driver_->ns, keys_of({5, 6, 7, 8}));
  put({20, 21});
  EXPECT_EQ(stored(), (Units{1, 2, 5, 6, 7, 8}));
}

TEST_P(ClaimsTest, the_claims_of_a_dead_engine_expire) {
  put({1, 2, 3, 4});
  put({5, 6, 7});
  claim({5, 6, 7});
  put({20});
  clock_.advance(seconds(120));
  put({21, 22});
  EXPECT_EQ(stored(), (Units{1, 2, 5, 6, 7}));
}

TEST_P(ClaimsTest, pins_and_a_shared_prefix_are_exempt) {
  pinned_ = 4;
  put({1, 2});
  put({3, 4, 5, 6}, 1);
  put({7, 8});
  claim({1, 3, 4, 5, 6});
  put({20, 21, 22});
  EXPECT_EQ(stored(), (Units{1, 2, 4, 7, 8}));
}

TEST_P(ClaimsTest, a_prefix_is_exempt_if_a_stored_branch_is_as_long) {
  put({7, 8});
  put({1, 2, 3, 4});
  put({5, 6}, 2);
  claim({1, 2, 5, 6});
  put({20, 21, 22});
  EXPECT_EQ(stored(), (Units{1, 2, 3, 4, 7}));
}

TEST_P(ClaimsTest, a_short_or_claimed_branch_exempts_no_prefix) {
  put({1, 2, 3});
  put({4, 5}, 2);
  claim({1, 2, 4, 5});
  EXPECT_EQ(store_->metrics().claimed_units.get(), 4U);
  claim({1, 2, 3});
  EXPECT_EQ(store_->metrics().claimed_units.get(), 7U);
}

TEST_P(ClaimsTest, a_maximum_age_ends_claims_and_refuses_second_saves) {
  EXPECT_TRUE(store_->claim_stamp(driver_->ns).has_value());
  store_->purger().guard().max_ages["tenant"] = std::chrono::hours(1);
  EXPECT_FALSE(store_->claim_stamp(driver_->ns).has_value());
  put({1});
  claim({1});
  EXPECT_EQ(store_->metrics().claimed_units.get(), 0U);
  PutSpec spec = spec_of(2, 0, 1);
  spec.is_second_save = true;
  EXPECT_EQ(driver_->put(object(2, 0), spec).code(), StatusCode::kAborted);
}

INSTANTIATE_TEST_SUITE_P(Policies, ClaimsTest,
                         ::testing::Values(PolicyKind::learned, PolicyKind::value,
                                           PolicyKind::lru));
}  // namespace
}  // namespace terrace
