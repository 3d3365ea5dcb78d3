// Goal: under every policy, prompts with stated positions leave from their ends and with all
// shards, also after a restart. The budget and the device are decided once for a segment.
// Method: constructed prompts, and random ones beside a plain model of the tree.
#include "storage/policy/prompt_units.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <map>
#include <set>

#include "base/system/prng.h"
#include "storage/policy/policy_kind.h"
#include "storage/policy/segments.h"

namespace terrace {
namespace {

/// The shard s of the unit with the name n has the id n x kShards + s.
class StatedPromptTest : public ::testing::TestWithParam<PolicyKind> {
 protected:
  static constexpr uint32_t kShards = 4;
  static constexpr uint64_t kObjectBytes = 64 * kMiB;
  using Names = std::vector<uint32_t>;

  void SetUp() override { start(); }
  void start() {
    policy_ = make_policy(GetParam(), Tier::nvme);
    if (policy_->learning() != nullptr) policy_->learning()->trust(false);
  }
  PromptUnits& units() { return policy_->units(); }
  uint32_t unit(uint32_t name) { return units().of(name * kShards); }
  ObjectWorth worth_of(uint32_t id, const PromptPosition& position) const {
    return {.name = Prng(id).next(),
            .bytes = kObjectBytes,
            .position = position,
            .generation = generations_.at(id)};
  }
  void put_shard(uint32_t id, const PromptPosition& position) {
    generations_[id] = ++last_generation_;
    const uint32_t reserved = policy_->reserve_unit(position, Prng(id).next(), now_, queued_);
    policy_->known(id, worth_of(id, position), now_ += milliseconds(1));
    policy_->entered(tier_, 0, id);
    units().release(reserved);
    stored_[id] = position;
  }
  /// The units `first` to `last`, one rank after the other.
  void put(uint32_t first, uint32_t last, uint32_t before = 0, UnitKind kind = UnitKind::run) {
    for (uint32_t shard = 0; shard < kShards; ++shard) {
      for (uint32_t name = first; name <= last; ++name) {
        put_shard(name * kShards + shard, {kind, name, name == first ? before : name - 1});
      }
    }
  }
  void remove(uint32_t id) {
    policy_->left(tier_, id);
    policy_->forgotten(id);
    stored_.erase(id);
  }
  void evict_shard(uint32_t id) {
    units().lose(units().of(id), Prng(id).next(), now_);
    remove(id);
  }
  void evict(uint32_t name) {
    for (uint32_t shard = 0; shard < kShards; ++shard) evict_shard(name * kShards + shard);
  }
  /// A unit occurs twice if its shards do not leave together.
  Names order() {
    Names names;
    for (const uint32_t id : first_victims(*policy_, tier_, 0, now_, stored_.size() + 1)) {
      if (names.empty() || names.back() != id / kShards) names.push_back(id / kShards);
    }
    return names;
  }
  ReuseStats statistics() {
    UseScan scan(now_);
    std::optional<ReuseStats> stats;
    while (!stats) stats = policy_->remember_step(&scan);
    return *stats;
  }
  void restart(ReuseStats stats, Nanos taken) {
    start();
    ASSERT_TRUE(policy_->recall(std::move(stats), taken));
    recover();
  }
  /// As after a kill of a node that has never saved its statistics.
  void restart_without_statistics() {
    start();
    recover();
    now_ += seconds(1);
  }
  void recover() {
    last_generation_ = ((last_generation_ >> 32) + 1) << 32;
    std::map<uint64_t, uint32_t> by_key;
    for (const auto& [id, position] : stored_) by_key[Prng(id).next()] = id;
    for (const auto& [key, id] : by_key) {
      policy_->known_again(id, worth_of(id, stored_[id]), now_);
      policy_->entered(tier_, 0, id);
    }
    policy_->recall_over();
  }
  void expect_children_first() {
    std::set<uint64_t> gone;
    for (const uint32_t name : order()) {
      EXPECT_TRUE(gone.insert(name).second) << name;
      EXPECT_FALSE(gone.contains(stored_.lower_bound(name * kShards)->second.before)) << name;
    }
    for (const auto& [id, position] : stored_) EXPECT_TRUE(gone.contains(position.unit)) << id;
  }

  std::unique_ptr<EvictionPolicy> policy_;
  std::map<uint32_t, PromptPosition> stored_;
  std::map<uint32_t, uint64_t> generations_;
  uint64_t last_generation_ = 0;
  QueuedRequestSearch queued_;
  Tier tier_ = Tier::nvme;
  Nanos now_ = seconds(1000);
};

TEST_P(StatedPromptTest, random_trees_leave_from_their_ends_in_any_order_of_arrival) {
  constexpr uint64_t kUnits = 30;
  for (uint64_t seed = 1; seed <= 8; ++seed) {
    SCOPED_TRACE("seed " + std::to_string(seed));
    Prng prng(seed);
    for (int step = 0; step < 600; ++step) {
      const auto id = static_cast<uint32_t>(kShards + prng.below(kUnits * kShards));
      const uint32_t name = id / kShards;
      if (!stored_.contains(id)) {
        put_shard(id, {UnitKind::run, name, Prng(seed * kUnits + name).below(name)});
      } else if (prng.chance(70)) {
        remove(id);
      } else {
        policy_->used(id, now_ += milliseconds(200));
      }
      if (step % 10 == 0) expect_children_first();
    }
    restart(statistics(), now_);
    expect_children_first();
    while (!stored_.empty()) remove(stored_.begin()->first);
  }
}

TEST_P(StatedPromptTest, a_restart_keeps_the_last_uses_with_one_record_for_each_unit) {
  put(1, 3);
  now_ += seconds(100);
  put(4, 6);
  const ReuseStats stats = statistics();
  EXPECT_EQ(stats.objects.size(), 6U);
  const Nanos taken = std::exchange(now_, now_ + seconds(100));
  put(7, 8);  // a kill loses the uses of these two prompts
  put(9, 10);
  restart(stats, taken);
  now_ += seconds(1);
  EXPECT_EQ(order(), (Names{3, 2, 1, 6, 5, 4, 8, 7, 10, 9}));
}

TEST_P(StatedPromptTest, the_order_after_a_kill_survives_further_restarts) {
  put(7, 9);  // so that the order of the ids is another one
  put(1, 3);
  put(4, 6);
  restart_without_statistics();
  for (int restarts = 0; restarts < 3; ++restarts) {
    EXPECT_EQ(order(), (Names{9, 8, 7, 3, 2, 1, 6, 5, 4})) << restarts;
    restart(statistics(), now_);
    now_ += seconds(1);
  }
}

TEST_P(StatedPromptTest, after_two_kills_the_prompts_of_the_earlier_run_leave_first) {
  put(1, 3);
  put(4, 6);
  restart_without_statistics();
  put(7, 8);
  restart_without_statistics();
  EXPECT_EQ(order(), (Names{3, 2, 1, 6, 5, 4, 8, 7}));
}

TEST_P(StatedPromptTest, a_put_keeps_its_whole_prefix) {
  put(1, 3);
  put(5, 6);
  const uint32_t next = units().reserve({UnitKind::run, 4, 3}, 0, now_);
  units().begin_put(next);
  EXPECT_EQ(order(), (Names{6, 5}));
  units().end_put(next);
  units().release(next);
  EXPECT_EQ(order().size(), 5U);
}

TEST_P(StatedPromptTest, a_filled_gap_connects_both_sides_again) {
  put(10, 10);
  now_ += seconds(100);
  put(1, 4);
  evict(2);
  EXPECT_TRUE(units().unreachable(4 * kShards));
  EXPECT_EQ(order(), (Names{3, 4, 10, 1}));
  put(2, 2, 1);
  EXPECT_EQ(order(), (Names{10, 4, 3, 2, 1}));
}

TEST_P(StatedPromptTest, slower_ranks_do_not_hide_the_loss_of_a_shard) {
  put(1, 1);
  for (const auto& [name, kind] : {std::pair(2U, UnitKind::run), {3U, UnitKind::checkpoint}}) {
    const PromptPosition position{kind, name, 1};
    const uint32_t first = name * kShards;
    put_shard(first, position);
    evict_shard(first);
    for (uint32_t shard = 1; shard < kShards; ++shard) put_shard(first + shard, position);
    EXPECT_TRUE(units().unreachable(first + 1));
    put_shard(first, position);
    EXPECT_FALSE(units().unreachable(first + 1));
  }
}

TEST_P(StatedPromptTest, only_a_request_after_the_loss_begins_a_new_save) {
  const PromptPosition position{UnitKind::run, 1, 0};
  const PromptPosition checkpoint{UnitKind::checkpoint, 2, 1};
  const auto miss = [this](uint32_t id) {
    const uint64_t name = Prng(id).next();
    now_ += milliseconds(1);
    PromptUse use{.time_s = std::chrono::duration<double>(now_).count(), .names = {&name, 1}};
    use.objects = {&kNoEntry, 1};
    use.whole = true;
    policy_->requested(use);
  };
  miss(1);
  put_shard(0, position);
  put_shard(10, checkpoint);
  evict_shard(10);
  evict_shard(0);
  put_shard(1, position);
  EXPECT_TRUE(units().unreachable(1));
  miss(2);
  put_shard(2, position);
  EXPECT_FALSE(units().unreachable(2));
  put_shard(11, checkpoint);
  EXPECT_FALSE(units().unreachable(11));
}

TEST_P(StatedPromptTest, a_new_save_may_overtake_its_request) {
  const PromptPosition position{UnitKind::run, 1, 0};
  put_shard(0, position);
  evict_shard(0);
  now_ += milliseconds(1);
  const uint32_t id = 1;
  const uint64_t name = Prng(id).next();
  PromptUse use{.time_s = std::chrono::duration<double>(now_).count(), .names = {&name, 1}};
  use.objects = {&id, 1};
  use.whole = true;
  put_shard(id, position);
  EXPECT_TRUE(units().unreachable(id));
  policy_->requested(use);
  EXPECT_FALSE(units().unreachable(id));
}

TEST_P(StatedPromptTest, a_request_that_waits_to_be_learned_begins_a_new_save) {
  const PromptPosition position{UnitKind::run, 1, 0};
  put_shard(0, position);
  evict_shard(0);
  const Nanos lost = now_;
  now_ += milliseconds(1);
  queued_ = [lost, asked = now_](uint64_t name, Nanos since) {
    EXPECT_EQ(since, lost);
    return name == Prng(2).next() ? std::optional(asked) : std::nullopt;
  };
  put_shard(1, position);
  EXPECT_TRUE(units().unreachable(1));
  put_shard(2, position);
  EXPECT_FALSE(units().unreachable(2));
}

TEST_P(StatedPromptTest, a_refused_checkpoint_leaves_its_runs_unreachable) {
  put(1, 2);
  const uint32_t checkpoint = units().reserve({UnitKind::checkpoint, 3, 2}, 0, now_);
  units().lose(checkpoint, 0, now_);
  units().release(checkpoint);
  EXPECT_TRUE(units().unreachable(kShards));
}

TEST_P(StatedPromptTest, a_prefix_is_an_end_when_all_its_many_conversations_have_left) {
  put(1, 1);
  for (uint32_t name = 10; name < 210; ++name) put(name, name, 1);
  now_ += seconds(100);
  put(2, 2);
  for (uint32_t name = 10; name < 210; ++name) evict(name);
  EXPECT_EQ(order(), (Names{1, 2}));
}

TEST_P(StatedPromptTest, what_comes_behind_an_evicted_end_leaves_before_the_prefix) {
  put(1, 3);
  evict(3);
  put(4, 4, 3);
  EXPECT_EQ(order(), (Names{4, 2, 1}));
  units().begin_put(units().reserve({UnitKind::run, 5, 4}, 0, now_));
  EXPECT_EQ(order(), Names{4});
}

TEST_P(StatedPromptTest, runs_without_a_checkpoint_are_unreachable_until_their_prompt_grows) {
  put(1, 3);
  put(10, 10, 1, UnitKind::checkpoint);
  put(11, 11, 3, UnitKind::checkpoint);
  evict(11);
  for (const uint32_t name : {1U, 2U, 3U}) EXPECT_EQ(units().unreachable(name * kShards), name > 1);
  put(4, 4, 3);
  for (const auto& [id, position] : stored_) EXPECT_FALSE(units().unreachable(id)) << id;
}

TEST_P(StatedPromptTest, the_runs_behind_a_checkpoint_leave_before_another_checkpoint) {
  put(1, 2);
  put(10, 10, 2, UnitKind::checkpoint);
  put(3, 4);
  put(11, 11, 4, UnitKind::checkpoint);
  now_ += seconds(1);
  for (const uint32_t name : {1U, 2U, 3U, 4U}) {
    for (uint32_t shard = 0; shard < kShards; ++shard) policy_->used(name * kShards + shard, now_);
  }
  EXPECT_EQ(order(), (Names{10, 2, 1, 11, 4, 3}));
}

TEST_P(StatedPromptTest, a_put_that_waits_for_room_keeps_the_runs_behind_a_lost_checkpoint) {
  put(1, 2);
  put(10, 10, 2, UnitKind::checkpoint);
  EXPECT_TRUE(units().strands_parent(unit(10)));
  const uint32_t waiting = units().reserve({UnitKind::checkpoint, 11, 2}, 0, now_);
  EXPECT_FALSE(units().strands_parent(unit(10)));
  units().release(waiting);
  EXPECT_TRUE(units().strands_parent(unit(10)));
}

TEST_P(StatedPromptTest, the_loss_of_a_shared_prefix_leaves_its_conversations_alone) {
  put(1, 2);
  for (uint32_t name = 3; name < 9; ++name) put(name, name, 2);
  evict(1);
  for (uint32_t name = 3; name < 9; ++name) EXPECT_FALSE(units().unreachable(name * kShards));
}

TEST_P(StatedPromptTest, a_prefix_finds_its_checkpoints_among_any_children) {
  constexpr uint32_t kChildren = 300;
  const auto is_checkpoint = [](uint32_t name) { return name % 3 == 0; };
  put(1, 1);
  Prng random(7);
  std::set<uint32_t> children;
  for (uint32_t step = 0; step < 5 * kChildren; ++step) {
    // The first steps have few names, so that the list also becomes empty.
    const auto name = static_cast<uint32_t>(2 + random.next() % std::min(2 + step / 4, kChildren));
    if (children.erase(name) > 0) {
      for (uint32_t shard = 0; shard < kShards; ++shard) remove(name * kShards + shard);
    } else {
      put(name, name, 1, is_checkpoint(name) ? UnitKind::checkpoint : UnitKind::run);
      children.insert(name);
    }
    std::vector<uint32_t> expected;
    for (const uint32_t child : children) {
      if (is_checkpoint(child)) expected.push_back(unit(child));
    }
    ASSERT_TRUE(std::ranges::is_permutation(units().checkpoints_at(unit(1)), expected)) << step;
    ASSERT_EQ(units().has_branches(unit(1), 8), children.size() - expected.size() >= 8) << step;
  }
}

TEST_P(StatedPromptTest, positions_that_form_a_cycle_cost_only_one_link) {
  put(1, 3, 3);
  put(4, 4, 4);
  EXPECT_EQ(order().size(), 4U);
}

TEST_P(StatedPromptTest, objects_of_former_weights_do_not_live_on_the_uses_of_new_ones) {
  put(1, 1);
  now_ += std::chrono::hours(1);
  put_shard(100, {UnitKind::run, 1, 0});
  EXPECT_FALSE(units().same_unit(100, kShards));
}

TEST_P(StatedPromptTest, the_first_object_of_a_segment_decides_on_the_budget_for_all) {
  tier_ = Tier::dram;
  WriteBudget budget(kGiB, now_);
  const auto admits = [&](uint32_t id) {
    return budget_admits(&budget, policy_.get(), id, 0, now_);
  };
  put(1, 3);
  put(4, 4, 3, UnitKind::checkpoint);
  put(5, 6);
  ASSERT_TRUE(admits(kShards));
  policy_->admit(kShards);
  budget.spend(65 * kMiB, now_);
  for (const auto& [id, position] : stored_) EXPECT_EQ(admits(id), position.unit <= 4) << id;
  policy_->used(3 * kShards, now_);
  put(7, 7, 3);
  EXPECT_FALSE(admits(7 * kShards)) << "the next turn is a new segment";
  now_ += std::chrono::hours(24);
  EXPECT_FALSE(admits(6 * kShards));
  policy_->used(6 * kShards, now_);
  put(8, 8, 6);
  ASSERT_TRUE(admits(8 * kShards));
  EXPECT_EQ(policy_->admit(8 * kShards).size(), 3 * kShards) << "with the turn before it";
}

TEST_P(StatedPromptTest, a_conversation_keeps_its_device_up_to_a_size_and_a_shared_prefix_none) {
  constexpr uint32_t kFitting = kConversationBytesPerDevice / (kShards * kObjectBytes);
  tier_ = Tier::dram;
  put(1, kFitting + 1);
  set_segment_device(&units(), unit(kFitting - 1), 5);
  EXPECT_EQ(segment_device(units(), unit(1)), 5);
  EXPECT_EQ(segment_device(units(), unit(kFitting)), 5);
  set_segment_device(&units(), unit(kFitting), 5);
  EXPECT_EQ(segment_device(units(), unit(kFitting + 1)), std::nullopt);
  put(50, 50, kFitting, UnitKind::checkpoint);
  EXPECT_EQ(segment_device(units(), unit(50)), 5);
  put(60, 60, 2);
  EXPECT_EQ(segment_device(units(), unit(60)), 5) << "one fork";
  for (uint32_t name = 61; name < 64; ++name) put(name, name, 2);
  EXPECT_EQ(segment_device(units(), unit(63)), std::nullopt);
}

INSTANTIATE_TEST_SUITE_P(Policies, StatedPromptTest, ::testing::ValuesIn(kPolicyKinds));
}  // namespace
}  // namespace terrace
