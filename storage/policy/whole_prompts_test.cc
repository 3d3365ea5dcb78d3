// Goal: the learned policy evicts a prompt from its end, all ranks of a block together, in whatever
// order the request and the puts of its objects arrive. It holds a prompt that grows, and knows
// which objects no prefix reaches. These puts state no positions, so the request gives them.
#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <functional>
#include <numeric>
#include <utility>

#include "storage/policy/prefix_policy.h"

namespace terrace {
namespace {

/// One prompt. The object of block b on rank r has the id r x kBlocks + b.
class WholePromptTest : public ::testing::Test {
 protected:
  static constexpr uint32_t kBlocks = 50;
  static constexpr uint32_t kRanks = 3;
  static uint64_t name_of(uint32_t id) { return 1000 + id; }

  void request(Nanos time, uint32_t ranks = kRanks) {
    std::vector<uint32_t> places(kBlocks);
    std::iota(places.begin(), places.end(), 0);
    for (uint32_t rank = 0; rank < ranks; ++rank) {
      std::vector<uint64_t> names(kBlocks);
      std::iota(names.begin(), names.end(), name_of(rank * kBlocks));
      PromptUse use{.time_s = std::chrono::duration<double>(time).count(), .names = names};
      use.whole = use.has_more_parts = ranks > 1;
      if (rank > 0) use.places = places;
      policy_.requested(use);
    }
  }
  void put(uint32_t from, uint32_t to, uint32_t ranks = kRanks) {
    for (uint32_t id = 0; id < ranks * kBlocks; ++id) {
      if (id % kBlocks < from || id % kBlocks >= to) continue;
      now_ += microseconds(100);
      policy_.known(id, {.name = name_of(id), .bytes = 1'000'000}, now_);
      policy_.entered(Tier::dram, 0, id);
    }
  }
  void expect_ends_first(uint32_t ranks = kRanks) {
    std::vector<uint32_t> blocks;
    policy_.walk(Tier::dram, 0, now_ + seconds(30), [&](uint32_t id) {
      blocks.push_back(id % kBlocks);
      const std::optional<uint32_t> parent = policy_.facts(id, now_).parent;
      EXPECT_EQ(parent, id % kBlocks == 0 ? std::nullopt : std::optional(id - 1));
      return EvictionPolicy::Visit::taken;
    });
    EXPECT_EQ(blocks.size(), ranks * kBlocks);
    EXPECT_TRUE(std::is_sorted(blocks.rbegin(), blocks.rend())) << ::testing::PrintToString(blocks);
  }
  void put_one(uint32_t id, const PromptPosition& position = {}) {
    policy_.known(id, {.name = name_of(id), .bytes = 1'000'000, .position = position}, now_);
    policy_.entered(Tier::dram, 0, id);
  }
  void evict(uint32_t id) {
    policy_.left(Tier::dram, id);
    policy_.units().lose(policy_.units().of(id), name_of(id), now_);
    policy_.forgotten(id);
  }
  /// A state at the end of each of these blocks. That of block b has the id kStates + b.
  void request_states(const std::vector<uint32_t>& blocks) {
    for (const uint32_t& block : blocks) {
      const uint64_t name = name_of(kStates + block);
      PromptUse use{.time_s = std::chrono::duration<double>(now_).count(), .names = {&name, 1}};
      use.whole = true;
      use.places = {&block, 1};
      use.kind = PartKind::checkpoints;
      use.first_token = uint64_t{block} * use.block_tokens;
      policy_.requested(use);
    }
  }
  /// The blocks from `first` up to `end` are unreachable on all ranks, and no others.
  void expect_unreachable(uint32_t first, uint32_t end = kBlocks) {
    policy_.walk(Tier::dram, 0, now_, [&](uint32_t id) {
      const bool expected = id % kBlocks >= first && id % kBlocks < end;
      EXPECT_TRUE(id >= kStates || policy_.units().unreachable(id) == expected) << id;
      return EvictionPolicy::Visit::taken;
    });
  }
  /// Of the first rank. Returns the unit, which the caller releases.
  uint32_t reserve(uint32_t block) {
    return policy_.reserve_unit(position_of(block), name_of(block), now_, nullptr);
  }
  static PromptPosition position_of(uint32_t block) {
    return {UnitKind::run, name_of(block), block == 0 ? 0 : name_of(block - 1)};
  }
  void put_stated(uint32_t from, uint32_t to) {
    for (uint32_t block = from; block < to; ++block) {
      now_ += microseconds(100);
      const uint32_t unit = reserve(block);
      put_one(block, position_of(block));
      policy_.units().release(unit);
    }
  }
  /// It leaves after every prompt that does not grow.
  void put_valuable_object() {
    put_one(kStates);
    policy_.reweigh(kStates, 1000);
  }
  uint32_t first_victim() { return first_victims(policy_, Tier::dram, 0, now_, 1)[0]; }
  static constexpr uint32_t kStates = kRanks * kBlocks;

  PrefixPolicy policy_;
  Nanos now_ = seconds(1000);
};

TEST_F(WholePromptTest, the_puts_follow_the_request) {
  request(now_);
  put(0, kBlocks);
  expect_ends_first();
}

TEST_F(WholePromptTest, the_puts_come_before_the_request) {
  put(0, kBlocks);
  request(now_ + milliseconds(1));
  expect_ends_first();
}

TEST_F(WholePromptTest, the_copy_of_the_prefix_comes_after_the_new_blocks) {
  request(now_);
  put(30, kBlocks);
  put(0, 30);
  expect_ends_first();
}

TEST_F(WholePromptTest, the_puts_overtake_a_plain_lookup) {
  const Nanos asked = now_;
  put(0, kBlocks, 1);
  const double unknown = policy_.value(0, now_);
  request(asked, 1);
  EXPECT_NE(policy_.value(0, now_), unknown);
  expect_ends_first(1);
}

TEST_F(WholePromptTest, a_request_and_its_fetch_are_one_use) {
  request(now_);
  put(0, kBlocks);
  request(now_ += seconds(20));
  EXPECT_EQ(policy_.facts(kBlocks, now_).last_use, now_);
  policy_.used(kBlocks, now_ += seconds(2));
  EXPECT_EQ(policy_.facts(kBlocks, now_).uses, 2U);
  policy_.used(kBlocks, now_ += seconds(2));
  EXPECT_EQ(policy_.facts(kBlocks, now_).uses, 3U);
}

TEST_F(WholePromptTest, the_ranks_of_a_block_leave_together_whatever_their_values) {
  request(now_);
  put(0, kBlocks);
  for (uint32_t id = 0; id < kBlocks; ++id) policy_.reweigh(id, 0.01F);
  expect_ends_first();
}

TEST_F(WholePromptTest, a_prompt_leaves_last_while_it_grows) {
  put_valuable_object();
  request(now_);
  put(0, 20);
  EXPECT_EQ(first_victim(), kStates);
  put(20, kBlocks);
  EXPECT_EQ(first_victim() % kBlocks, kBlocks - 1);
}

TEST_F(WholePromptTest, a_prompt_does_not_wait_for_a_block_that_came_early_and_was_evicted) {
  put_valuable_object();
  request(now_);
  put_stated(0, 19);
  ASSERT_EQ(first_victim(), kStates);
  put_stated(20, 21);
  evict(20);
  put_stated(19, 20);
  EXPECT_EQ(first_victim(), 19U);
}

TEST_F(WholePromptTest, a_prompt_does_not_wait_for_a_block_that_was_refused) {
  put_valuable_object();
  request(now_);
  put_stated(0, 20);
  ASSERT_EQ(first_victim(), kStates);
  const uint32_t unit = reserve(20);
  policy_.units().lose(unit, name_of(20), now_);
  policy_.units().release(unit);
  EXPECT_EQ(first_victim(), 19U);
}

TEST_F(WholePromptTest, a_late_request_does_not_wait_for_a_block_that_was_evicted_meanwhile) {
  put_valuable_object();
  const Nanos asked = now_;
  put_stated(0, 21);
  evict(20);
  request(asked);
  EXPECT_EQ(first_victim(), 19U);
}

TEST_F(WholePromptTest, a_prompt_waits_for_a_block_that_only_an_earlier_save_has_lost) {
  put_valuable_object();
  request(now_);
  put_stated(0, 21);
  for (uint32_t block = 20; block >= 10; --block) evict(block);
  request(now_ += seconds(1));
  EXPECT_EQ(first_victim(), kStates);
  put_stated(10, 20);
  EXPECT_EQ(first_victim(), kStates);
}

TEST_F(WholePromptTest, a_lost_shard_makes_its_block_and_all_later_ones_unreachable) {
  request(now_);
  put(0, 20);
  evict(kBlocks + 10);
  put(20, kBlocks);
  expect_unreachable(10);
  EXPECT_FALSE(policy_.worth(30, Tier::nvme, 1e-30, now_));
  request(now_ += seconds(1));
  put_one(kBlocks + 10);
  expect_unreachable(kBlocks);
}

TEST_F(WholePromptTest, blocks_on_another_node_or_in_the_shared_tier_are_no_gap) {
  request(now_);
  put(10, 20);
  for (uint32_t id = 15; id < kStates; id += kBlocks) {
    policy_.left(Tier::dram, id);
    policy_.forgotten(id);
  }
  put(20, kBlocks);
  now_ += seconds(20);
  expect_unreachable(kBlocks);
}

TEST_F(WholePromptTest, the_quota_of_the_runs_takes_their_end_though_a_tail_follows_it) {
  request(now_);
  put(0, kBlocks);
  for (uint32_t id = 0; id < kStates; ++id) policy_.entered(kQuotaLists, 1, id);
  for (uint32_t rank = 0; rank < kRanks; ++rank) {
    put_one(kStates + rank, {UnitKind::block, 1, name_of(kBlocks - 1)});
    policy_.entered(kQuotaLists, 2, kStates + rank);
    policy_.follows(kStates + rank, rank * kBlocks + kBlocks - 1);
  }
  EXPECT_EQ(first_victims(policy_, kQuotaLists, 1, now_, 1)[0] % kBlocks, kBlocks - 1);
}

TEST_F(WholePromptTest, a_hybrid_prompt_ends_at_its_last_checkpoint) {
  request(now_);
  request_states({19, kBlocks - 1});
  put(0, kBlocks);
  for (const uint32_t block : {19U, kBlocks - 1}) put_one(kStates + block);
  expect_unreachable(kBlocks);
  evict(kStates + kBlocks - 1);
  expect_unreachable(20);
  EXPECT_FALSE(policy_.units().unreachable(kStates + 19));
  evict(kBlocks + 19);
  EXPECT_TRUE(policy_.units().unreachable(kStates + 19));
}

TEST_F(WholePromptTest, nvme_admits_a_block_with_all_ranks_and_all_before_it) {
  request(now_);
  put(0, kBlocks);
  policy_.admit(kBlocks + 30);
  for (uint32_t id = 0; id < kStates; ++id)
    EXPECT_EQ(policy_.worth(id, Tier::nvme, 1, now_), id % kBlocks <= 30) << id;
}

TEST_F(WholePromptTest, nvme_admits_the_checkpoint_of_a_block_that_it_has_admitted) {
  request(now_);
  request_states({19, 39});
  put(0, kBlocks);
  for (const uint32_t block : {19U, 39U}) put_one(kStates + block);
  policy_.admit(30);
  EXPECT_TRUE(policy_.worth(kStates + 19, Tier::nvme, 1, now_));
  EXPECT_FALSE(policy_.worth(kStates + 39, Tier::nvme, 1, now_));
}

TEST_F(WholePromptTest, an_answer_has_the_value_of_its_prompt) {
  request(now_);
  put(0, kBlocks);
  put_one(kStates, {UnitKind::run, 1, name_of(kBlocks - 1)});
  put_one(kStates + 1, {UnitKind::run, 2, 1});
  EXPECT_NEAR(policy_.value(kStates + 1, now_) / policy_.value(kBlocks - 1, now_), 1, 1e-3);
  evict(2 * kBlocks - 1);
  EXPECT_TRUE(policy_.units().unreachable(kStates + 1));
}

/// A node's requests name the stored objects, so further shards take them from their runs. The
/// oracle gets no objects, and so learns of each shard by itself.
class FurtherShardsTest : public ::testing::Test {
 protected:
  static constexpr uint32_t kRuns = 12, kShards = 3;
  static uint64_t name_of(uint32_t id) { return 1000 + id; }

  void request(uint32_t runs) {
    std::vector<uint32_t> places(runs);
    std::iota(places.begin(), places.end(), 0);
    for (uint32_t shard = 0; shard < kShards; ++shard) {
      std::vector<uint64_t> names(runs);
      std::iota(names.begin(), names.end(), name_of(shard * kRuns));
      std::vector<uint32_t> ids(runs, kNoEntry);
      std::iota(ids.begin(), ids.begin() + stored_, shard * kRuns);
      PromptUse use{.time_s = std::chrono::duration<double>(now_).count(), .names = names};
      use.whole = true;
      use.has_more_parts = shard == 0;
      if (shard > 0) use.places = places;
      oracle_.requested(use);
      use.objects = ids;
      policy_.requested(use);
    }
  }
  /// For the runs from `first` to the last stored one, in this order of the shards.
  void for_objects(uint32_t first, const std::array<uint32_t, kShards>& shards,
                   const std::function<void(PrefixPolicy*, uint32_t id)>& act) {
    for (uint32_t run = first; run < stored_; ++run) {
      for (const uint32_t shard : shards) {
        for (PrefixPolicy* const each : {&policy_, &oracle_}) act(each, shard * kRuns + run);
      }
    }
  }
  void put(uint32_t runs, const std::array<uint32_t, kShards>& shards) {
    for_objects(std::exchange(stored_, runs), shards, [this](PrefixPolicy* policy, uint32_t id) {
      const uint32_t run = id % kRuns;
      const PromptPosition position{UnitKind::run, run + 1, run};
      policy->known(id, {.name = name_of(id), .bytes = 1'000'000, .position = position}, now_);
      policy->entered(Tier::dram, 0, id);
    });
  }
  void expect_same_values() {
    const Nanos later = now_ + seconds(20);
    for_objects(0, {0, 1, 2}, [&](PrefixPolicy* policy, uint32_t id) {
      EXPECT_EQ(policy->value(id, later), oracle_.value(id, later)) << id;
      EXPECT_EQ(policy->facts(id, later).uses, oracle_.facts(id, later).uses) << id;
    });
    const size_t objects = size_t{stored_} * kShards;
    const auto runs_in_order = [&](PrefixPolicy& policy) {
      std::vector<uint32_t> victims = first_victims(policy, Tier::dram, 0, later, objects);
      for (uint32_t& id : victims) id %= kRuns;
      return victims;
    };
    EXPECT_EQ(runs_in_order(policy_), runs_in_order(oracle_));
  }
  /// Each pause is longer than the learner keeps the outlook of a request.
  void converse() {
    for (uint32_t runs = 3; runs <= kRuns; runs += 3) {
      now_ += seconds(700);
      request(runs);
      expect_same_values();
      now_ += seconds(25);
      for_objects(0, {2, 0, 1},
                  [this](PrefixPolicy* policy, uint32_t id) { policy->used(id, now_); });
      put(runs, {1, 0, 2});
      expect_same_values();
    }
  }

  PrefixPolicy policy_, oracle_;
  uint32_t stored_ = 0;  // runs
  Nanos now_ = seconds(1000);
};

TEST_F(FurtherShardsTest, they_have_the_values_that_their_own_records_would_give) {
  converse();
  const double now_s = std::chrono::duration<double>(now_).count();
  EXPECT_TRUE(oracle_.learner().outlook(name_of(kRuns), now_s).known());
  EXPECT_FALSE(policy_.learner().outlook(name_of(kRuns), now_s).known());
}

TEST_F(FurtherShardsTest, a_policy_without_a_learner_takes_one_beside_a_recalled_shard) {
  converse();
  UseScan scan(now_);
  std::optional<ReuseStats> memory;
  while (!memory) memory = policy_.remember_step(&scan);
  const PromptPosition position{UnitKind::run, 1, 0};
  for (const PolicyKind kind : {PolicyKind::lru, PolicyKind::value}) {
    PrefixPolicy restarted(kind);
    ASSERT_TRUE(restarted.recall(*memory, now_));
    restarted.known_again(0, {.name = name_of(0), .bytes = 1, .position = position}, now_);
    restarted.recall_over();
    restarted.known(1, {.name = name_of(kRuns), .bytes = 1, .position = position}, now_);
    EXPECT_TRUE(restarted.units().same_unit(0, 1));
  }
}

TEST_F(FurtherShardsTest, they_get_these_values_back_with_a_second_save) {
  converse();
  for (const auto& order : {std::array<uint32_t, kShards>{0, 1, 2}, {2, 1, 0}, {1, 0, 2}}) {
    now_ += seconds(700);
    request(kRuns);
    for_objects(0, order, [](PrefixPolicy* policy, uint32_t id) {
      policy->left(Tier::dram, id);
      policy->forgotten(id);
    });
    stored_ = 0;
    now_ += seconds(30);
    put(kRuns, order);
    expect_same_values();
  }
}
}  // namespace
}  // namespace terrace
