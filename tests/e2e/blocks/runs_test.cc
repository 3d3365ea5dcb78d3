// Goal: a prompt hits whether its blocks are stored in runs, singly or both, and a load writes only
// the blocks that it was asked for. Method: real nodes; seeded mixes beside a list of what is
// stored.
#include <set>

#include "tests/e2e/blocks/block_pool.h"

namespace terrace::e2e::runs {
namespace {

constexpr uint32_t kRun = 4, kTarget = 128;  // loads go to the blocks from kTarget on

class RunsTest : public ::testing::TestWithParam<DataPath> {
 protected:
  void SetUp() override { ASSERT_TRUE(pool_.sdk().open_runs(ns_, kRun).ok()); }

  /// Chunks [first, end) of the prompt.
  void save(std::span<const uint32_t> prompt, uint32_t first, uint32_t end, bool in_runs) {
    for (uint32_t i = first; i < end; ++i) pool_.compute(prompt[i], i);
    const auto keys = pool_.keys(prompt.subspan(first, end - first));
    const auto blocks = ids_from(first, keys.size());
    std::vector<ChunkRun> runs;
    for (uint32_t at = 0; in_runs && at + kRun <= keys.size(); at += kRun)
      runs.push_back({keys[at + kRun - 1], at});
    BlockBatch batch = pool_.batch(keys, blocks);
    batch.runs = runs;
    batch.place = look_up(prompt).place;
    EXPECT_EQ(pool_.end(*pool_.sdk().save_blocks({&batch, 1}, {})).key_codes,
              std::vector(keys.size(), StatusCode::kOk));
  }
  Completion look_up(std::span<const uint32_t> prompt) {
    const auto keys = pool_.keys(prompt);
    const PromptPart part{ns_, keys};
    return pool_.end(*pool_.sdk().lookup_prompt({&part, 1}, {}));
  }
  uint32_t hit_of(std::span<const uint32_t> prompt) {
    const std::vector<KeyInfo> found = look_up(prompt).keys;
    return static_cast<uint32_t>(std::ranges::find(found, StatusCode::kNotFound, &KeyInfo::code) -
                                 found.begin());
  }
  void expect_load(std::span<const uint32_t> prompt, uint32_t first, uint32_t end, bool by_layer) {
    constexpr uint32_t kOther = 999'999;
    for (uint32_t i = 0; i < prompt.size(); ++i) pool_.compute(kOther, kTarget + i);
    const Completion found = look_up(prompt);
    const auto keys = pool_.keys(prompt);
    const auto blocks = ids_from(kTarget + first, end - first);
    std::vector<ChunkRun> runs;
    for (uint32_t at = first / kRun * kRun; at < end && at / kRun < found.runs.size(); at += kRun) {
      if (found.runs[at / kRun]) runs.push_back({keys[at + kRun - 1], int64_t{at} - first});
    }
    BlockBatch batch = pool_.batch(std::span(keys).subspan(first, end - first), blocks);
    batch.runs = runs;
    batch.place = found.place;
    EXPECT_EQ(pool_.end(*pool_.sdk().load_blocks({&batch, 1}, {.by_layer = by_layer})).key_codes,
              std::vector(blocks.size(), StatusCode::kOk));
    for (uint32_t i = 0; i < prompt.size(); ++i)
      EXPECT_TRUE(pool_.holds(i >= first && i < end ? prompt[i] : kOther, kTarget + i)) << i;
  }
  ClientConfig config() const {
    ClientConfig made = blocks_config(a_, late_device(0), GetParam(), 40 * kKiB);
    made.endpoints.push_back(b_.endpoint());
    made.node_patience = seconds(10);
    return made;
  }

  NodeProcess a_{{"--dram-bytes", "64MiB"}}, b_{{"--dram-bytes", "64MiB"}};
  BlockPool pool_{config(), {.plane_kib = 4}};  // a run is larger than the load ring
  const NamespaceId ns_ = pool_.batch({}, {}).ns;
};
INSTANTIATE_TEST_SUITE_P(Paths, RunsTest, ::testing::Values(DataPath::tcp, DataPath::shm),
                         name_of_path);

TEST_P(RunsTest, any_mix_of_runs_and_single_blocks_hits_and_any_range_loads) {
  for (uint32_t seed = 1; seed <= 40; ++seed) {
    SCOPED_TRACE(seed);
    Prng random(seed);
    const auto below = [&](uint32_t end) { return static_cast<uint32_t>(random.below(end)); };
    const uint32_t stored = 1 + below(24), share_in_runs = below(3);
    const auto prompt = ids_from(seed * 100, stored + below(10));
    for (uint32_t at = 0; at < stored; at += kRun)
      save(prompt, at, std::min(at + kRun, stored), below(2) < share_in_runs);
    ASSERT_EQ(hit_of(prompt), stored);
    const uint32_t first = below(stored), end = first + 1 + below(stored - first);
    expect_load(prompt, first, end, seed % 2 == 0);
  }
}

TEST_P(RunsTest, a_conversation_is_few_objects_on_one_node) {
  const auto prompt = ids_from(0, 22);
  save(std::span(prompt).first(10), 0, 10, true);
  EXPECT_EQ(hit_of(prompt), 10u);
  save(prompt, 8, 22, true);
  EXPECT_EQ(look_up(prompt).runs, std::vector(5, true));
  const std::string objects = "terrace_storage_objects";
  EXPECT_EQ(a_.metric(objects) + b_.metric(objects), 5 + 2 + 2) << "runs, and two tails";
  EXPECT_EQ(a_.metric(objects) * b_.metric(objects), 0);
  expect_load(prompt, 0, 22, false);

  std::vector<uint32_t> fork = ids_from(500, 22);
  std::copy_n(prompt.begin(), 7, fork.begin());
  EXPECT_EQ(hit_of(fork), kRun) << "a fork loses the run that it leaves";
}

TEST_P(RunsTest, conversations_behind_a_shared_prefix_spread_and_then_stay) {
  for (const uint32_t shared : {0u, 4u, 5u}) {
    std::set<NodeId> homes;
    for (uint32_t conversation = 1; conversation <= 30; ++conversation) {
      std::vector<uint32_t> prompt = ids_from(shared * 10'000 + conversation * 100, 13);
      std::iota(prompt.begin(), prompt.begin() + shared, shared * 10'000);
      const auto first_turn = std::span(prompt).first(shared + 2);  // it completes no run
      save(first_turn, hit_of(first_turn), shared + 2, true);
      const NodeId home = look_up(first_turn).place.home;
      EXPECT_EQ(look_up(prompt).place.home, home) << shared << " " << conversation;
      homes.insert(home);
    }
    EXPECT_EQ(homes.size(), 2u) << shared;
  }
}

TEST_P(RunsTest, a_run_that_does_not_fit_its_keys_is_refused) {
  const auto blocks = ids_from(0, 6);
  const auto keys = pool_.keys(blocks);
  const std::vector<std::vector<ChunkRun>> wrong = {
      {{keys[2], 0}}, {{keys[2], -1}}, {{keys[5], 3}}, {{keys[3], 0}, {keys[5], 2}}};
  for (const auto& runs : wrong) {
    BlockBatch batch = pool_.batch(keys, blocks);
    batch.runs = runs;
    EXPECT_EQ(pool_.sdk().save_blocks({&batch, 1}, {}).status().code(),
              StatusCode::kInvalidArgument);
  }
  EXPECT_EQ(pool_.sdk().open_runs(ns_, 1).status().code(), StatusCode::kInvalidArgument);
}
}  // namespace
}  // namespace terrace::e2e::runs
