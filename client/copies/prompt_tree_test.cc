// Goal: a chain has all that an engine needs of one conversation, and nothing of another one.
#include "client/copies/prompt_tree.h"

#include <gtest/gtest.h>

#include <set>

#include "base/cold_key.h"
#include "base/system/prng.h"
#include "cluster/candidates.h"

namespace terrace {
namespace {

using ObjectSet = std::set<uint32_t>;
constexpr uint64_t kChunkBytes = 100;
constexpr uint64_t kRunBytes = 16 * kChunkBytes;

class PromptTreeTest : public ::testing::Test {
 protected:
  uint32_t add(PromptPosition position, uint32_t parent = kNoObject) {
    const uint64_t bytes = position.kind == UnitKind::run ? kRunBytes : kChunkBytes;
    objects_.push_back({.key = key_of_seed(objects_.size()),
                        .bytes = bytes,
                        .parent = parent,
                        .position = position});
    return static_cast<uint32_t>(objects_.size() - 1);
  }
  uint32_t add_cold_part(uint32_t hot) {
    const uint32_t cold = add({}, hot);
    objects_[cold].key = cold_key(objects_[hot].key);
    return cold;
  }
  /// What a target gets with each chain.
  std::set<ObjectSet> conversations() const {
    const PromptTree tree(objects_);
    std::set<ObjectSet> all;
    for (const BlockChain& chain : tree.chains()) {
      ObjectSet its;
      std::unordered_set<uint32_t> taken;
      for (const uint32_t end : chain.ends) {
        for (const uint32_t object : tree.take_prefix(end, &taken)) its.insert(object);
      }
      all.insert(its);
    }
    return all;
  }

  std::vector<ListedObject> objects_;
};

TEST_F(PromptTreeTest, a_conversation_has_its_shards_tail_checkpoints_and_shared_prefix) {
  constexpr uint64_t kSystem = 1;
  constexpr int kShards = 8;
  const ObjectSet system = {add({UnitKind::run, kSystem}), add({UnitKind::checkpoint, 2, kSystem})};
  std::set<ObjectSet> expected;
  for (const uint64_t run : {100u, 200u, 300u}) {
    ObjectSet its = system;
    for (int shard = 0; shard < kShards; ++shard) {
      const uint32_t hot = add({UnitKind::run, run, kSystem});
      its.insert({hot, add_cold_part(hot), add({UnitKind::block, run + 1, run})});
    }
    for (uint64_t block = 0; block < 20; ++block) {
      its.insert(add({UnitKind::checkpoint, run + 10 + block, run + 1}));
    }
    expected.insert(its);
  }
  EXPECT_EQ(conversations(), expected);
}

TEST_F(PromptTreeTest, checkpoints_inside_runs_stay_with_the_next_checkpoint) {
  add({UnitKind::run, 1});
  const uint32_t first = add({UnitKind::checkpoint, 10, 100});
  add({UnitKind::checkpoint, 11, 100});
  const uint32_t second = add({UnitKind::checkpoint, 12, 101}, first);
  add({UnitKind::checkpoint, 13, 1}, second);
  EXPECT_EQ(conversations(), (std::set<ObjectSet>{{0, 1, 2, 3, 4}}));
}

TEST_F(PromptTreeTest, the_window_of_a_prompt_behind_a_shared_prefix_goes_with_its_answer) {
  constexpr uint64_t kSystem = 1;
  const uint32_t system = add({UnitKind::run, kSystem});
  std::set<ObjectSet> expected;
  for (const uint64_t run : {100u, 200u, 300u}) {
    const uint32_t tail = add({UnitKind::block, run + 1, kSystem});
    const uint32_t window = add({UnitKind::checkpoint, run + 2, run + 1});
    expected.insert({system, tail, window, add({UnitKind::run, run, kSystem}),
                     add({UnitKind::checkpoint, run + 3, run}, window)});
  }
  EXPECT_EQ(conversations(), expected);
}

TEST_F(PromptTreeTest, a_shared_prefix_has_the_small_blocks_of_a_group_without_runs) {
  const uint32_t small = add({UnitKind::block, 2});
  const ObjectSet system = {small, add({UnitKind::run, 1}, small), add({UnitKind::run, 1})};
  std::set<ObjectSet> expected;
  for (const uint64_t run : {100u, 200u, 300u}) {
    ObjectSet its = system;
    its.insert(add({UnitKind::run, run, 1}));
    expected.insert(its);
  }
  EXPECT_EQ(conversations(), expected);
}

TEST_F(PromptTreeTest, a_few_old_tails_make_no_shared_prefix_but_many_do) {
  add({UnitKind::run, 1});
  const uint32_t last_run = add({UnitKind::run, 2, 1});
  add({UnitKind::block, 3, 2});
  for (uint64_t tail = 10; tail < 13; ++tail) add({UnitKind::block, tail, 1});
  const PromptTree tree(objects_);
  ASSERT_EQ(tree.chains().size(), 1u);
  EXPECT_EQ(tree.chains()[0].last, last_run);
  for (uint64_t tail = 13; tail < 18; ++tail) add({UnitKind::block, tail, 1});
  EXPECT_EQ(conversations().size(), 9u);
}

TEST_F(PromptTreeTest, objects_without_positions_follow_their_parents) {
  const uint32_t system = add({});
  std::set<ObjectSet> expected;
  for (int talk = 0; talk < 3; ++talk) {
    const uint32_t first = add({}, system);
    expected.insert({system, first, add({}, first)});
  }
  EXPECT_EQ(conversations(), expected);
}

TEST_F(PromptTreeTest, only_chains_without_positions_share_a_shape_by_their_length) {
  add({UnitKind::run, 1});
  add({UnitKind::run, 2});
  add({});
  add({});
  const PromptTree tree(objects_);
  const std::vector<BlockChain>& chains = tree.chains();
  ASSERT_EQ(chains.size(), 4u);
  EXPECT_NE(chains[0].shape, chains[1].shape);
  EXPECT_NE(chains[1].shape, chains[2].shape);
  EXPECT_EQ(chains[2].shape, chains[3].shape);
}

TEST_F(PromptTreeTest, no_object_is_lost_whatever_the_clients_have_stated) {
  constexpr uint32_t kObjects = 30;
  constexpr uint64_t kUnits = 12;
  for (uint64_t seed = 0; seed < 500; ++seed) {
    Prng random(seed);
    objects_.clear();
    for (uint32_t i = 0; i < kObjects; ++i) {
      const auto kind = static_cast<UnitKind>(random.next() % 4);
      const PromptPosition position{kind, 1 + random.next() % kUnits, random.next() % (2 * kUnits)};
      const auto parent = static_cast<uint32_t>(random.next() % (2 * uint64_t{kObjects}));
      add(position.known() ? position : PromptPosition(), parent < kObjects ? parent : kNoObject);
    }
    ObjectSet all;
    for (const ObjectSet& its : conversations()) all.insert(its.begin(), its.end());
    EXPECT_EQ(all.size(), kObjects) << seed;
  }
}
}  // namespace
}  // namespace terrace
