// Goal: a full NVMe tier that wears gets the prompts that will return, and few of the others. It
// still gets all that was promised. Method: a store on the simulated device. The prompts of one
// category return after they have left DRAM, and those of another never do. A store without the
// filter is the reference.
#include <gtest/gtest.h>

#include <functional>
#include <vector>

#include "storage/maintenance/store_admin.h"
#include "tests/sim/store_world.h"

namespace terrace {
namespace {
using testing::StoreWorld;
using testing::TestObject;

class WriteFilterStoreTest : public ::testing::Test {
 protected:
  static constexpr uint32_t kReturning = 1;  // categories
  static constexpr uint32_t kOnce = 2;
  static constexpr uint32_t kLossPermille = 10;
  static constexpr uint64_t kUnits = 2;  // of a turn
  static constexpr uint64_t kShards = 2;
  static constexpr uint64_t kTurnObjects = kUnits * kShards;
  static constexpr uint64_t kUnitsOfPromptMax = 8;
  static constexpr uint64_t kPauseRounds = 12;
  static constexpr uint64_t kLearningRounds = 250;
  static constexpr uint64_t kMeasuredRounds = 50;
  struct Counts {
    uint64_t hit_units = 0;
    uint64_t written_objects = 0;
  };
  using Change = std::function<void(PutSpec* spec)>;

  /// DRAM has room for about five rounds, and NVMe for about fifty.
  void start(uint32_t loss_permille = kLossPermille) {
    world_.config.policy = PolicyKind::learned;
    world_.config.write_filter_loss_permille = loss_permille;
    world_.config.device_timeout = std::chrono::hours(24);  // the test advances the clock far
    ASSERT_TRUE(world_.start().ok());
    run(kLearningRounds);
  }
  static uint64_t unit_of(uint64_t prompt, uint64_t place) {
    return 1 + prompt * kUnitsOfPromptMax + place;
  }
  static TestObject object(uint64_t unit, uint64_t shard) {
    return TestObject(unit * kShards + shard, {60'000});
  }
  uint64_t objects_in(Tier tier, uint64_t prompt, uint64_t turns = 1) {
    uint64_t count = 0;
    for (uint64_t i = 0; i < turns * kTurnObjects; ++i) {
      const TestObject each = object(unit_of(prompt, i / kShards), i % kShards);
      const auto found = world_.store->find(world_.driver->ns, each.key);
      count += found && (found->tiers & mask_of(tier)) != 0 ? 1u : 0u;
    }
    return count;
  }
  bool is_whole(uint64_t prompt) {
    for (uint64_t i = 0; i < kTurnObjects; ++i) {
      const TestObject each = object(unit_of(prompt, i / kShards), i % kShards);
      if (!world_.store->find(world_.driver->ns, each.key)) return false;
    }
    return true;
  }
  /// A write ends when a real thread has stored its row.
  void wait_for_writes(uint64_t prompt, uint64_t turns) {
    constexpr int kLoopTurnsMax = 50'000;
    for (int i = 0; i < kLoopTurnsMax; ++i) {
      if (objects_in(Tier::nvme, prompt, turns) == turns * kTurnObjects) return;
      world_.turn();
    }
    FAIL() << "prompt " << prompt << " was not deferred, but NVMe lacks it";
  }
  /// Returns the units that the store had.
  uint64_t look_up(uint64_t prompt, uint32_t category, uint64_t units) {
    std::vector<std::vector<uint64_t>> names(kShards);
    std::vector<uint32_t> places;
    uint32_t hits = 0;
    for (uint32_t place = 0; place < units; ++place) {
      bool is_hit = hits == place;
      for (uint64_t shard = 0; shard < kShards; ++shard) {
        const ChunkKey key = object(unit_of(prompt, place), shard).key;
        names[shard].push_back(block_name(world_.driver->ns, key));
        is_hit &= world_.store->find(world_.driver->ns, key).has_value();
      }
      places.push_back(place);
      hits += is_hit ? 1 : 0;
    }
    PromptUse use{.time_s = std::chrono::duration<double>(world_.clock.now()).count(),
                  .category = category,
                  .names = names[0],
                  .whole = true,
                  .usable = hits,
                  .has_more_parts = true};
    world_.store->requested(use, hits);
    use.names = names[1];
    use.places = places;
    world_.store->requested(use, hits);
    return hits;
  }
  uint64_t serve(uint64_t prompt, uint32_t category, uint64_t turns, const Change& change = {}) {
    const uint64_t deferred = metrics().demotions_deferred.get();
    const uint64_t hits = look_up(prompt, category, turns * kUnits);
    for (uint64_t i = hits * kShards; i < turns * kTurnObjects; ++i) {
      const uint64_t unit = unit_of(prompt, i / kShards);
      const TestObject each = object(unit, i % kShards);
      PutSpec spec = world_.driver->spec_of(each, Durability::memory);
      spec.position = {UnitKind::run, unit, i < kShards ? 0 : unit - 1};
      if (change) change(&spec);
      const Status done = world_.driver->put(each, spec);
      EXPECT_TRUE(done.ok() || done.code() == StatusCode::kAlreadyExists) << done.to_string();
    }
    if (metrics().demotions_deferred.get() == deferred) wait_for_writes(prompt, turns);
    return hits;
  }
  /// Each round has a new conversation, the second turn of an earlier one, and a single question.
  Counts run(uint64_t rounds) {
    Counts counts;
    const uint64_t written = metrics().demotions.get();
    for (const uint64_t end = round_ + rounds; round_ < end; ++round_) {
      world_.clock.advance(seconds(36));
      if (HasFailure()) break;
      serve(2 * round_, kReturning, 1);
      if (round_ >= kPauseRounds) {
        counts.hit_units += serve(2 * (round_ - kPauseRounds), kReturning, 2);
      }
      serve(2 * round_ + 1, kOnce, 1);
    }
    counts.written_objects = metrics().demotions.get() - written;
    return counts;
  }
  static std::vector<Change> promises() {
    return {
        [](PutSpec* spec) { spec->durability = Durability::nvme; },
        [](PutSpec* spec) { spec->retention.priority = RetentionPriority::high; },
        [](PutSpec* spec) { spec->retention.pin = true; },
        [](PutSpec* spec) { spec->position = {}; },  // as documents, and saves of earlier releases
    };
  }
  const StoreMetrics& metrics() { return world_.store->metrics(); }

  StoreWorld world_{7};
  uint64_t round_ = 0;
};

TEST_F(WriteFilterStoreTest, without_the_filter_every_save_is_written) {
  start(0);
  const Counts counts = run(kMeasuredRounds);
  EXPECT_EQ(counts.hit_units, kMeasuredRounds * kUnits);
  EXPECT_GE(counts.written_objects, (3 * kMeasuredRounds - 1) * kTurnObjects);
  EXPECT_EQ(metrics().demotions_deferred.get() + metrics().demotions_skipped.get(), 0u);
}

TEST_F(WriteFilterStoreTest, prompts_that_never_return_are_not_written_and_the_others_hit) {
  start();
  const uint64_t skipped = metrics().demotions_skipped.get();
  const Counts counts = run(kMeasuredRounds);
  EXPECT_EQ(counts.hit_units, kMeasuredRounds * kUnits);
  EXPECT_LE(counts.written_objects, (2 * kMeasuredRounds + 1) * kTurnObjects);
  EXPECT_GE(metrics().demotions_skipped.get() - skipped, (kMeasuredRounds - 1) * kTurnObjects);
  EXPECT_EQ(metrics().evictions_undemoted.get(), 0u);
}

TEST_F(WriteFilterStoreTest, what_is_likely_to_return_or_was_promised_does_not_wait_in_dram) {
  start();
  uint64_t prompt = 1'000'000;
  for (const Change& promise : promises()) {
    serve(++prompt, kOnce, 1, promise);
    EXPECT_TRUE(world_.driver->until([&] {
      return objects_in(Tier::nvme, prompt) == kTurnObjects;
    })) << prompt;
  }
  serve(++prompt, kReturning, 1);
  EXPECT_EQ(objects_in(Tier::nvme, prompt), kTurnObjects);
}

TEST_F(WriteFilterStoreTest, a_next_turn_that_is_written_takes_its_prefix_along) {
  start();
  uint64_t prompt = 1'000'000;
  for (const Change& promise : promises()) {
    serve(++prompt, kOnce, 1);
    ASSERT_EQ(objects_in(Tier::nvme, prompt), 0u);
    EXPECT_EQ(serve(prompt, kOnce, 2, promise), kUnits);
    EXPECT_EQ(objects_in(Tier::nvme, prompt), kTurnObjects) << prompt;
  }
}

TEST_F(WriteFilterStoreTest, a_smaller_dram_writes_what_has_waited) {
  world_.config.slab_bytes = 4 * kMiB;
  world_.config.dram_bytes = 8 * kMiB;
  start();
  constexpr uint64_t kFirst = 1'000'000;
  constexpr uint64_t kPrompts = 20;
  for (uint64_t i = 0; i < kPrompts; ++i) serve(kFirst + i, kOnce, 1);
  const auto stored_prompts = [&] {
    uint64_t count = 0;
    for (uint64_t i = 0; i < kPrompts; ++i) count += is_whole(kFirst + i) ? 1u : 0u;
    return count;
  };
  const uint64_t before = stored_prompts();
  ASSERT_GT(before, 4u);
  const auto pass = std::make_shared<ResizePass>();
  pass->tier = Tier::dram;
  pass->target = 4 * kMiB;
  ASSERT_TRUE(world_.store->admin().resize(pass).ok());
  ASSERT_TRUE(world_.driver->until([&] { return pass->over; }));
  EXPECT_EQ(metrics().capacity_bytes[kDram].get(), 4 * kMiB);
  // The watermark of the smaller tier evicts in the usual way.
  EXPECT_GE(stored_prompts() + 2, before);
}

TEST_F(WriteFilterStoreTest, an_orderly_stop_writes_what_has_waited) {
  start();
  constexpr uint64_t kPrompt = 1'000'000;
  serve(kPrompt, kOnce, 1);
  world_.wait(seconds(1));
  ASSERT_EQ(objects_in(Tier::dram, kPrompt), kTurnObjects);
  ASSERT_EQ(objects_in(Tier::nvme, kPrompt), 0u);
  world_.stop();
  ASSERT_TRUE(world_.start().ok());
  EXPECT_EQ(objects_in(Tier::nvme, kPrompt), kTurnObjects);
}
}  // namespace
}  // namespace terrace
