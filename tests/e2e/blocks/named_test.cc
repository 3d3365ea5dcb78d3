// Lookups, loads and saves of named blocks, against the same calls with keys.
#include <csignal>

#include "tests/e2e/blocks/block_pool.h"

namespace terrace::e2e::named {
namespace {

using std::chrono::milliseconds;

constexpr uint32_t kRun = 4, kBlocks = 2 * kRun + 2, kFree = 100;
constexpr std::array<std::string_view, 2> kSuffixes = {"/0", "/1"};

class NamedTest : public ::testing::Test {
 protected:
  NamedTest() {
    EXPECT_TRUE(pool_.sdk().open_runs(ns_, kRun).ok());
    for (uint32_t block = 0; block < kBlocks; ++block) {
      pool_.compute(block, block);
      other_.compute(1000 + block, block);
    }
  }

  /// The second shard lies in the memory of the other pool.
  std::vector<NamedShard> shards() const {
    const auto shard = [this](size_t number, const BlockPool& pool) {
      return NamedShard{
          ns_, std::string(kSuffixes.at(number)), {pool.segments().begin(), pool.segments().end()}};
    };
    return {shard(0, pool_), shard(1, other_)};
  }
  /// The prompt's blocks [begin, end): two runs, and then single blocks.
  std::vector<NamedBlocks> blocks(uint32_t begin, uint32_t end, uint32_t first_id) const {
    NamedBlocks named{shards()};
    for (uint32_t at = begin; at < end;) {
      const bool in_run = at < 2 * kRun;
      const uint32_t stop = in_run ? at - at % kRun + kRun : at + 1;
      named.names.add(std::to_string(stop - 1));
      named.run_blocks.push_back(in_run ? std::min(stop, end) - at : 0);
      at = stop;
    }
    named.skipped = begin < 2 * kRun ? begin % kRun : 0;
    named.block_ids = ids_from(first_id, end - begin);
    return {named};
  }
  Completion look_up(uint32_t count) {
    NamedPart part{shards()};
    for (uint32_t block = 0; block < count; ++block) part.names.add(std::to_string(block));
    return pool_.end(*pool_.sdk().lookup_named({part}, {}));
  }
  void save_all() {
    const Completion saved = pool_.end(*pool_.sdk().save_named(blocks(0, kBlocks, 0), {}));
    ASSERT_EQ(saved.key_codes, std::vector(kBlocks, StatusCode::kOk)) << saved.status.to_string();
  }
  ChunkKey key(uint32_t block, size_t shard) {
    return *pool_.sdk().raw_key(ns_, std::to_string(block) + std::string(kSuffixes.at(shard)));
  }

  NodeProcess node_{{"--dram-bytes", "64MiB"}};
  const std::shared_ptr<TestDevice> device_ =
      std::make_shared<TestDevice>(1, std::chrono::microseconds(200));
  BlockPool pool_{blocks_config(node_, device_, DataPath::tcp), {}};
  BlockPool other_{blocks_config(node_, device_, DataPath::tcp), {}};
  const NamespaceId ns_ = pool_.batch({}, {}).ns;
};

TEST_F(NamedTest, a_save_has_the_keys_that_raw_key_gives) {
  save_all();
  std::vector<ChunkKey> keys;
  for (uint32_t block = 0; block < kBlocks; ++block) keys.push_back(key(block, 1));
  const std::vector<uint32_t> ids = ids_from(kFree, kBlocks);
  const std::array<ChunkRun, 2> runs = {{{keys[kRun - 1], 0}, {keys[2 * kRun - 1], kRun}}};
  BlockBatch batch = pool_.batch(keys, ids);
  batch.runs = runs;
  EXPECT_TRUE(pool_.end(*pool_.sdk().load_blocks({&batch, 1}, {})).status.ok());
  EXPECT_EQ(pool_.count_held(ids_from(1000, kBlocks), kFree), kBlocks);
}

TEST_F(NamedTest, a_load_may_begin_and_end_inside_a_run) {
  save_all();
  for (const auto& [begin, end] : {std::pair(1u, 3u), std::pair(3u, 6u), std::pair(5u, kBlocks)}) {
    pool_.compute(999, kFree + end - begin);
    const Completion done = pool_.end(*pool_.sdk().load_named(blocks(begin, end, kFree), {}));
    EXPECT_EQ(done.key_codes, std::vector(end - begin, StatusCode::kOk));
    EXPECT_EQ(pool_.count_held(ids_from(begin, end - begin), kFree), end - begin);
    EXPECT_EQ(other_.count_held(ids_from(1000 + begin, end - begin), kFree), end - begin);
    EXPECT_TRUE(pool_.holds(999, kFree + end - begin));
  }
}

TEST_F(NamedTest, a_block_counts_only_if_all_shards_have_it) {
  save_all();
  const ChunkKey lost = key(2 * kRun, 1);
  ASSERT_TRUE(pool_.end(*pool_.sdk().erase(ns_, {&lost, 1}, {})).status.ok());
  std::vector codes(kBlocks, StatusCode::kOk);
  codes[2 * kRun] = StatusCode::kNotFound;
  EXPECT_EQ(pool_.end(*pool_.sdk().load_named(blocks(0, kBlocks, kFree), {})).key_codes, codes);

  const Completion found = look_up(kBlocks + 1);
  codes.push_back(StatusCode::kNotFound);
  EXPECT_TRUE(std::ranges::equal(found.keys, codes, {}, &KeyInfo::code));
  EXPECT_EQ(found.runs, (std::vector{true, true}));
  EXPECT_EQ(found.keys[0].bytes, pool_.chunk_bytes());
}

TEST_F(NamedTest, a_lookup_finds_the_single_blocks_where_an_earlier_turn_ended) {
  save_all();
  const Completion found = look_up(5 * kRun);
  EXPECT_EQ(found.runs, (std::vector{true, true, false, false, false}));
  EXPECT_EQ(std::ranges::count(found.keys, StatusCode::kOk, &KeyInfo::code), kBlocks);
}

TEST_F(NamedTest, the_node_finds_the_single_blocks_of_a_turn_in_each_shard) {
  save_all();
  const ChunkKey lost = key(2 * kRun + 1, 1);
  ASSERT_TRUE(pool_.end(*pool_.sdk().erase(ns_, {&lost, 1}, {})).status.ok());
  const uint64_t before = node_.counter("keys_looked_up");
  const Completion found = look_up(5 * kRun);
  std::vector codes(5 * kRun, StatusCode::kNotFound);
  std::fill_n(codes.begin(), 2 * kRun + 1, StatusCode::kOk);
  EXPECT_TRUE(std::ranges::equal(found.keys, codes, {}, &KeyInfo::code));
  // Five runs and the blocks of one, each once: no second search has asked for those.
  EXPECT_EQ(node_.counter("keys_looked_up") - before, (5 + kRun) * kSuffixes.size());
}

TEST_F(NamedTest, wrong_batches_are_refused_and_touch_no_block) {
  save_all();
  const auto refused = [this](const std::function<void(NamedBlocks*)>& spoil) {
    std::vector<NamedBlocks> batches = blocks(0, kBlocks, kFree);
    spoil(batches.data());
    pool_.compute(999, kFree);
    const StatusOr<OpId> op = pool_.sdk().load_named(batches, {});
    const Status status = op.ok() ? pool_.end(*op).status : op.status();
    return status.code() == StatusCode::kInvalidArgument && pool_.holds(999, kFree);
  };
  EXPECT_TRUE(refused([](NamedBlocks* named) { named->shards.clear(); }));
  EXPECT_TRUE(refused([](NamedBlocks* named) { named->block_ids.pop_back(); }));
  EXPECT_TRUE(refused([](NamedBlocks* named) { named->block_ids.back() = 1 << 20; }));
  EXPECT_TRUE(refused([](NamedBlocks* named) { named->block_ids.back() = kFree; }));
  EXPECT_TRUE(refused([](NamedBlocks* named) { named->shards[1].ns = NamespaceId{999}; }));
  EXPECT_TRUE(refused([](NamedBlocks* named) { named->shards[1].suffix.resize(2000); }));
  EXPECT_TRUE(refused([](NamedBlocks* named) { named->skipped = 1; }));
  EXPECT_TRUE(refused([](NamedBlocks* named) {
    --named->run_blocks[1];
    named->block_ids.pop_back();
  }));
}

TEST_F(NamedTest, a_cancellation_right_after_the_call_ends_a_load_from_a_frozen_node) {
  save_all();
  node_.signal(SIGSTOP);
  for (int round = 0; round < 20; ++round) {
    const OpId op =
        *pool_.sdk().load_named(blocks(0, kBlocks, kFree), {.deadline = std::chrono::minutes(10)});
    pool_.sdk().cancel(op);
    EXPECT_EQ(pool_.end(op).status.code(), StatusCode::kCancelled);
  }
  node_.signal(SIGCONT);
}

TEST_F(NamedTest, a_load_behind_another_one_spends_no_deadline_until_that_has_its_answers) {
  save_all();
  const auto load = [this](uint32_t first_id, milliseconds deadline, std::optional<OpId> behind) {
    return *pool_.sdk().load_named(blocks(0, kBlocks, first_id),
                                   {.deadline = deadline, .behind = behind});
  };
  node_.signal(SIGSTOP);
  const OpId first = load(kFree, std::chrono::minutes(10), std::nullopt);
  const OpId second = load(kFree + kBlocks, milliseconds(1), first);
  const OpId third = load(kFree + 2 * kBlocks, std::chrono::minutes(10), second);
  const OpId beside = load(kFree + 3 * kBlocks, milliseconds(200), std::nullopt);
  EXPECT_EQ(pool_.end(beside).status.code(), StatusCode::kDeadlineExceeded);
  pool_.sdk().cancel(second);
  EXPECT_EQ(pool_.end(second).status.code(), StatusCode::kCancelled);
  node_.signal(SIGCONT);
  EXPECT_TRUE(pool_.end(first).status.ok());
  EXPECT_TRUE(pool_.end(third).status.ok());
  EXPECT_EQ(pool_.count_held(ids_from(0, kBlocks), kFree + 2 * kBlocks), kBlocks);
}
}  // namespace
}  // namespace terrace::e2e::named
