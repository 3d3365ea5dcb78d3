// Goal: no full tier keeps a cold part without its hot part in that tier or a faster one. Engines
// that load both parts lose whole blocks, from the end of a prompt. For the others, hot parts fill
// DRAM and cold parts sink to NVMe. Method: a store on simulated devices gets the calls that a node
// makes for a client's requests.
#include <gtest/gtest.h>

#include <bit>

#include "base/cold_key.h"
#include "storage/policy/prefix_policy.h"
#include "tests/sim/hbm_fixture.h"

namespace terrace {
namespace {

class HotColdTest : public testing::HbmFixture {
 protected:
  static constexpr uint64_t kBlocks = 8;  // of a prompt
  static constexpr uint64_t kHotBytes = 44 * kKiB;

  /// DRAM holds 85 hot parts, or 39 blocks.
  void start(bool hot_form, uint64_t nvme_bytes, uint64_t hbm_bytes = 0) {
    hot_form_ = hot_form;
    make_world(nvme_bytes);
    world_->config.policy = policy_;
    world_->config.hbm_bytes = hbm_bytes;
    if (hbm_bytes == 0) world_->accelerator = nullptr;
    world_->config.namespace_bytes_max = kGiB;  // so that the store counts the bytes in use
    world_->config.promote_hits = 1;
    world_->config.write_through = write_through_;
    world_->config.nvme_write_budget_gib_per_day = budget_gib_;
    ASSERT_TRUE(world_->start().ok());
  }
  static testing::TestObject hot(uint64_t block) {
    return testing::TestObject(2 * block, {kHotBytes});
  }
  static testing::TestObject cold(uint64_t block) {
    testing::TestObject part(2 * block + 1, {46 * kKiB + Prng(block).below(8 * kKiB)});
    part.key = cold_key(hot(block).key);
    return part;
  }
  bool within(Tier tier, const testing::TestObject& part) const {
    return tiers_of(part) != 0 && std::countr_zero(tiers_of(part)) <= static_cast<int>(tier);
  }
  bool stranded(Tier tier, uint64_t block) const {
    return is_in(tier, cold(block)) && !within(tier, hot(block));
  }
  void put(uint64_t block, bool is_cold, Durability durability = Durability::memory) {
    const testing::TestObject part = is_cold ? cold(block) : hot(block);
    PutSpec spec = world_->driver->spec_of(part, durability);
    const auto both = static_cast<float>(kHotBytes + cold(block).bytes());
    spec.worth.recompute_us = 1000 + 20 * (block % kBlocks);  // attention to more tokens
    spec.worth.importance = static_cast<float>(part.bytes()) / both;
    if (hot_form_) spec.worth.importance = is_cold ? 1.0F / 32 : 1;
    if (is_cold || block % kBlocks > 0) spec.parent = hot(is_cold ? block : block - 1).key;
    ASSERT_TRUE(world_->driver->until(
        [&] { return world_->driver->put(part, spec).code() != StatusCode::kResourceExhausted; }));
    if (is_cold) put_at_[block] = metrics().evictions[kDram].get();
    settle();
  }
  /// Waits for writes, which pin their objects until a real thread has written the index.
  void settle() {
    turn(5);
    EXPECT_TRUE(
        world_->driver->until([&] { return world_->store->usage(ns()).in_use_bytes == 0; }));
  }
  void report(uint64_t first, uint32_t usable) {
    std::vector<uint64_t> hot_names, cold_names;
    std::vector<uint32_t> places;
    for (uint32_t i = 0; i < kBlocks; ++i) {
      hot_names.push_back(block_name(ns(), hot(first + i).key));
      cold_names.push_back(block_name(ns(), cold(first + i).key));
      places.push_back(i);
    }
    PromptUse use{.time_s = std::chrono::duration<double>(world_->clock.now()).count(),
                  .names = hot_names,
                  .whole = true,
                  .usable = usable,
                  .has_more_parts = true};
    world_->store->requested(use, usable);
    use.names = cold_names;
    use.places = places;
    use.cold = true;
    use.optional = hot_form_;
    world_->store->requested(use, hot_form_ ? 0 : usable);
  }
  /// Loads the usable blocks of the prompt, and saves the others.
  void serve(uint64_t prompt) {
    const uint64_t first = prompt * kBlocks;
    std::vector<testing::TestObject> loaded;
    uint32_t usable = 0;
    for (; usable < kBlocks && tiers_of(hot(first + usable)) != 0; ++usable) {
      const bool has_cold = tiers_of(cold(first + usable)) != 0;
      if (!has_cold && !hot_form_) break;
      loaded.push_back(hot(first + usable));
      if (has_cold && (!hot_form_ || usable == 0)) loaded.push_back(cold(first + usable));
    }
    report(first, usable);
    std::vector<ChunkKey> keys(loaded.size());
    std::ranges::transform(loaded, keys.begin(), &testing::TestObject::key);
    world_->store->touch(ns(), keys);
    for (const testing::TestObject& part : loaded) {
      // No lease holds the part, so the promotion of an earlier one may have evicted it.
      if (tiers_of(part) == 0) continue;
      EXPECT_TRUE(world_->driver->get(part).ok());
      settle();
    }
    for (const bool is_cold : {false, true}) {
      for (uint64_t i = usable; i < kBlocks; ++i) put(first + i, is_cold);
    }
    world_->clock.advance(milliseconds(300));
    settle();
  }
  uint64_t count(Tier tier, uint64_t prompts, bool is_cold) const {
    uint64_t parts = 0;
    for (uint64_t block = 0; block < prompts * kBlocks; ++block) {
      parts += is_in(tier, is_cold ? cold(block) : hot(block)) ? 1U : 0U;
    }
    return parts;
  }
  /// A put lands in DRAM also after its hot part has left, and a part that leaves may wait for its
  /// write. The next evictions must take such a cold part.
  void expect_rules_under_pressure() {
    constexpr uint64_t kPrompts = 24;
    Prng random(7);
    std::map<uint64_t, uint64_t> stranded_at;  // evictions from DRAM, by block
    for (int request = 0; request < 80; ++request) {
      serve(random.below(1 + random.below(kPrompts)));
      const uint64_t evictions = metrics().evictions[kDram].get();
      for (uint64_t block = 0; block < kPrompts * kBlocks; ++block) {
        SCOPED_TRACE("request " + std::to_string(request) + ", block " + std::to_string(block));
        ASSERT_FALSE(stranded(Tier::hbm, block));
        ASSERT_FALSE(stranded(Tier::nvme, block));
        if (stranded(Tier::dram, block)) {
          const uint64_t since = stranded_at.try_emplace(block, evictions).first->second;
          ASSERT_LT(evictions, std::max(since, put_at_[block]) + kBlocks);
        } else {
          stranded_at.erase(block);
        }
      }
    }
    EXPECT_GT(metrics().evictions[kHbm].get(), 0U);
    EXPECT_GT(metrics().evictions[kDram].get(), 100U);
    EXPECT_GT(metrics().evictions[kNvme].get(), 0U);
    EXPECT_GT(metrics().promotions.get(), 0U);
  }

  std::map<uint64_t, uint64_t> put_at_;  // evictions from DRAM before a block's cold part
  bool hot_form_ = false;
  PolicyKind policy_ = PolicyKind::learned;
  bool write_through_ = true;
  uint64_t budget_gib_ = 0;
};

/// The order in which a prompt of three blocks leaves. Part 2i is a hot one, and 2i + 1 its cold
/// one.
std::vector<uint32_t> order_of_parts(float cold_importance) {
  PrefixPolicy policy;
  for (const uint32_t id : {0U, 2U, 4U, 1U, 3U, 5U}) {
    const bool cold = id % 2 == 1;
    const uint64_t block = id / 2;
    // The first cold part is the largest, so by its own value it would leave first.
    policy.known(id,
                 {.name = cold ? other_part_name(block + 1) : block + 1,
                  .bytes = cold ? 80'000 - 15'000 * block : 50'000,
                  .recompute_s = 1e-3 * static_cast<double>(10 - block),
                  .importance = cold ? cold_importance : 0.5F},
                 seconds(1));
    policy.entered(Tier::dram, 0, id);
    if (id > 0) policy.follows(id, cold ? id - 1 : id - 2);
  }
  std::vector<uint32_t> order;
  policy.walk(Tier::dram, 0, seconds(2), [&order](uint32_t id) {
    order.push_back(id);
    return EvictionPolicy::Visit::taken;
  });
  return order;
}

TEST(PartOrderTest, an_exact_prompt_loses_whole_blocks_from_its_end) {
  EXPECT_EQ(order_of_parts(0.5F), (std::vector<uint32_t>{5, 4, 3, 2, 1, 0}));
  EXPECT_EQ(order_of_parts(1.0F / 32), (std::vector<uint32_t>{1, 3, 5, 4, 2, 0}));
}

/// The prompt that is being saved can get a gap: its newest block is an end, and may leave before
/// the next one arrives.
TEST_F(HotColdTest, eviction_makes_no_gap_in_a_prompt_whose_save_has_ended) {
  constexpr uint64_t kPrompts = 24;
  start(false, 6 * kMiB);
  const auto has_gap = [this](uint64_t prompt) {
    for (uint64_t block = prompt * kBlocks + 1; block % kBlocks != 0; ++block) {
      for (const auto part : {hot, cold}) {
        if (tiers_of(part(block)) != 0 && tiers_of(part(block - 1)) == 0) return true;
      }
    }
    return false;
  };
  std::set<uint64_t> saved_whole;
  for (uint64_t prompt = 0; prompt < kPrompts; ++prompt) {
    serve(prompt);
    for (const uint64_t other : saved_whole)
      ASSERT_FALSE(has_gap(other)) << other << ", " << prompt;
    if (!has_gap(prompt)) saved_whole.insert(prompt);
  }
  EXPECT_GE(saved_whole.size(), 5U);
  EXPECT_LT(count(Tier::dram, kPrompts, true) + count(Tier::nvme, kPrompts, true),
            kPrompts * kBlocks);
}

TEST_F(HotColdTest, no_cold_part_of_an_exact_engine_outlives_its_hot_part) {
  start(false, 10 * kMiB, 2 * kMiB);
  expect_rules_under_pressure();
}

TEST_F(HotColdTest, no_cold_part_of_a_hot_engine_outlives_its_hot_part) {
  start(true, 10 * kMiB, 2 * kMiB);
  expect_rules_under_pressure();
}

TEST_F(HotColdTest, hot_parts_fill_dram_and_cold_parts_of_low_importance_sink) {
  constexpr uint64_t kPrompts = 10;
  start(true, 48 * kMiB);
  for (uint64_t request = 0; request < 3 * kPrompts; ++request) serve(request % kPrompts);
  EXPECT_EQ(count(Tier::dram, kPrompts, false), kPrompts * kBlocks);
  EXPECT_LE(count(Tier::dram, kPrompts, true), 5U);
  EXPECT_EQ(count(Tier::nvme, kPrompts, true), kPrompts * kBlocks);
}

TEST_F(HotColdTest, a_cold_part_takes_its_hot_part_along_to_dram_and_hbm) {
  start(false, 48 * kMiB, 2 * kMiB);
  serve(0);
  world_->stop();  // a restart empties DRAM, and no request names the parts again
  ASSERT_TRUE(world_->start().ok());
  ASSERT_EQ(tiers_of(hot(3)), mask_of(Tier::nvme));
  EXPECT_EQ(world_->store->describe(ns(), cold(3).key)->parent, hot(3).key);
  ASSERT_TRUE(world_->driver->get(cold(3)).ok());
  ASSERT_TRUE(world_->driver->until([&] { return is_in(Tier::dram, hot(3)); }));
  use(cold(3));
  EXPECT_TRUE(is_in(Tier::hbm, cold(3)));
  EXPECT_TRUE(is_in(Tier::hbm, hot(3)));
}

TEST_F(HotColdTest, the_catalog_pairs_parts_under_every_policy) {
  for (const PolicyKind kind : kPolicyKinds) {
    policy_ = kind;
    start(false, 48 * kMiB, 2 * kMiB);
    put(0, false);
    put(0, true);
    use(cold(0));
    EXPECT_TRUE(is_in(Tier::hbm, hot(0))) << name_of(kind);
    world_->stop();
  }
}

TEST_F(HotColdTest, a_cold_part_whose_hot_part_is_gone_leaves_first) {
  write_through_ = false;
  start(false, 48 * kMiB);
  for (uint64_t prompt = 0; prompt < 4; ++prompt) serve(prompt);
  for (int use = 0; use < 3; ++use) serve(3);
  const uint64_t last = 4 * kBlocks - 1;
  ASSERT_TRUE(world_->driver->erase(hot(last)).ok());
  for (uint64_t block = 100; metrics().evictions[kDram].get() == 0; ++block) put(block, false);
  EXPECT_EQ(tiers_of(cold(last)), 0);
}

TEST_F(HotColdTest, a_hot_part_that_leaves_unwritten_takes_its_cold_part_from_nvme) {
  write_through_ = false;
  budget_gib_ = 1;  // 43 MiB at once
  start(true, 128 * kMiB);
  put(0, false);
  put(0, true, Durability::nvme);
  for (uint64_t n = 1000; n < 1200 && tiers_of(hot(0)) != 0; ++n) {
    // They spend the budget before they are worth more than the hot part.
    const testing::TestObject other(n, {kMiB / 2});
    PutSpec spec = world_->driver->spec_of(other, Durability::nvme);
    spec.worth.recompute_us = n < 1100 ? 1 : 100'000;
    ASSERT_TRUE(world_->driver->put(other, spec).ok());
    ASSERT_TRUE(n >= 1100 || is_in(Tier::nvme, cold(0)));
  }
  ASSERT_EQ(tiers_of(hot(0)), 0);
  turn(5);
  EXPECT_EQ(tiers_of(cold(0)), 0);
  EXPECT_EQ(metrics().evictions[kNvme].get(), 1U);
}
}  // namespace
}  // namespace terrace
