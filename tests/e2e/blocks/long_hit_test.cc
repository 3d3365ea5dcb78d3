// Goal: a hit of 32,000 tokens goes through a ring for 512, beside saves and seven other loads,
// with few launches and without a wait of the engine. Method: a real node, and the test device,
// which counts. A token has 64 KiB of KV. The hit names 125 stored chunks 16 times each, so that
// the node needs little memory.
#include "tests/e2e/blocks/block_pool.h"

namespace terrace::e2e {
namespace {

class LongHitTest : public ::testing::TestWithParam<DataPath> {};
INSTANTIATE_TEST_SUITE_P(Paths, LongHitTest, ::testing::Values(DataPath::tcp, DataPath::shm),
                         name_of_path);

TEST_P(LongHitTest, loads_every_block_beside_saves_and_other_loads) {
  constexpr uint32_t kLong = 32'000 / 16, kOthers = 7, kShort = 32, kSteps = 10, kStored = 125;
  constexpr uint32_t kFirstSaved = kLong + kOthers * kShort;
  NodeProcess node({"--dram-bytes", "512MiB", "--view-bytes-max", "2GiB"});
  const auto device = late_device();
  ClientConfig config = blocks_config(node, device, GetParam(), 512 * 64 * kKiB);
  config.save_ring_bytes = 128 * kMiB;
  BlockPool pool(config, {.layers = 16, .plane_kib = 64, .blocks = kFirstSaved + 2 * kSteps});
  ASSERT_TRUE(pool.store(ids_from(0, kStored)));
  const bool views = GetParam() == DataPath::shm;
  if (views) pool.load_until_pinned(ids_from(0, kStored));
  const uint64_t fetched = pool.sdk().statistics().bytes_fetched;
  const TestDevice::Counts before = device->counts();

  std::vector<uint32_t> hit(kLong);
  for (uint32_t i = 0; i < kLong; ++i) hit[i] = (i + 1) % kStored;
  const std::vector<uint32_t> other = ids_from(0, kShort);
  std::vector<OpId> ops = {pool.load(hit, 0)};
  for (uint32_t step = 0; step < kSteps; ++step) {
    if (step < kOthers) ops.push_back(pool.load(other, kLong + step * kShort));
    // Two requests save a block each.
    const std::vector<uint32_t> blocks = ids_from(kFirstSaved + 2 * step, 2);
    const std::vector<ChunkKey> keys = pool.keys(blocks);
    std::vector<BlockBatch> batches;
    for (size_t i = 0; i < 2; ++i) batches.push_back(pool.batch({&keys[i], 1}, {&blocks[i], 1}));
    ops.push_back(*pool.sdk().save_blocks(batches, {}));
  }
  for (const OpId op : ops) EXPECT_EQ(pool.end(op).status.to_string(), ok_status().to_string());

  EXPECT_EQ(pool.count_held(hit, 0), kLong);
  for (uint32_t i = 0; i < kOthers; ++i)
    EXPECT_EQ(pool.count_held(other, kLong + i * kShort), kShort);
  const uint64_t loaded = kFirstSaved * pool.chunk_bytes();
  const TestDevice::Counts counts = device->counts();
  EXPECT_EQ(counts.engine_synchronizations, 0u);
  EXPECT_LE(counts.scatters - before.scatters, loaded / (16 * kMiB));
  EXPECT_EQ(counts.gathers - before.gathers, kSteps);
  EXPECT_EQ(counts.bytes_unregistered + counts.uses_after_free, 0u);
  EXPECT_EQ(counts.bytes_from_views - before.bytes_from_views, views ? loaded : 0);
  EXPECT_EQ(pool.sdk().statistics().bytes_fetched - fetched, views ? 0 : loaded) << "by a CPU";
  std::cout << counts.scatters - before.scatters << " launches for " << loaded / kMiB << " MiB\n";
}
}  // namespace
}  // namespace terrace::e2e
