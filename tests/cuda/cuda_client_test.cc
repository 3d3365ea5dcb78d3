// Goal: an engine's loads and saves are right on each kind of GPU, leave the GPU and the host to
// the model, and take no slow path silently. Method: a real node, and `cuda:0` over the stand-in
// driver.
#include <csignal>
#include <fstream>

#include "base/system/crc32c.h"
#include "client/pool/copy_queue.h"
#include "tests/cuda/stand_in_fixture.h"
#include "tools/cli/hardware/gpu_rig.h"

namespace terrace::e2e {
namespace {

class CudaClientTest : public StandInTest {
 protected:
  void expect_load(BlockPool* pool) const {
    for (uint32_t i = 0; i < chunks_.size(); ++i) pool->compute(999, 100 + i);
    EXPECT_TRUE(pool->end(pool->load(chunks_, 100)).status.ok());
    EXPECT_EQ(pool->count_held(chunks_, 100), chunks_.size());
  }
  static bool maps_a_slab() {
    std::ifstream maps("/proc/self/maps");
    for (std::string line; std::getline(maps, line);) {
      if (line.find("terrace-slab") != std::string::npos) return true;
    }
    return false;
  }
  const std::vector<uint32_t> chunks_ = ids_from(0, 32);
};

TEST_F(CudaClientTest, each_gpu_reads_views_with_at_most_16_processors) {
  for (const std::string gpu : {"H100", "B200", "GH200", "RTX5090"}) {
    SCOPED_TRACE(gpu);
    stand_in_set(("reset,gpu=" + gpu).c_str());
    const NodeProcess node({"--dram-bytes", "64MiB"});
    BlockPool pool(cuda_config(node, DataPath::automatic), {});
    ASSERT_TRUE(pool.store(chunks_));
    pool.load_until_pinned(chunks_);
    expect_load(&pool);
    EXPECT_EQ(stand_in_count("blocks_max"), 16);
    EXPECT_EQ(pool.sdk().statistics().device_fallbacks, 0u);
  }
}

TEST_F(CudaClientTest, an_option_sets_the_processors) {
  const NodeProcess node({"--dram-bytes", "64MiB"});
  ClientConfig config = cuda_config(node, DataPath::tcp);
  config.copy_processors = 3;
  BlockPool pool(config, {});
  ASSERT_TRUE(pool.store(chunks_));
  expect_load(&pool);
  EXPECT_EQ(stand_in_count("blocks_max"), 3);
}

TEST_F(CudaClientTest, large_pieces_need_no_processor) {
  const NodeProcess node({"--dram-bytes", "64MiB"});
  BlockPool pool(cuda_config(node, DataPath::tcp), {.plane_kib = 128, .blocks = 8});
  ASSERT_TRUE(pool.store(ids_from(0, 4)));
  EXPECT_TRUE(pool.end(pool.load(ids_from(0, 4), 4)).status.ok());
  EXPECT_EQ(pool.count_held(ids_from(0, 4), 4), 4u);
  EXPECT_EQ(stand_in_count("blocks_max"), 0);
}

TEST_F(CudaClientTest, a_dead_nodes_memory_is_free_within_2_s_without_any_call) {
  for (const int signal : {SIGKILL, SIGTERM}) {
    NodeProcess node({"--dram-bytes", "64MiB"});
    BlockPool pool(cuda_config(node, DataPath::automatic), {});
    ASSERT_TRUE(pool.store(chunks_));
    pool.load_until_pinned(chunks_);
    ASSERT_GT(stand_in_count("pinned_read_only_bytes"), 0);
    ASSERT_TRUE(maps_a_slab());
    node.signal(signal);
    node.wait();
    EXPECT_TRUE(holds_within(std::chrono::seconds(2), [] {
      return stand_in_count("pinned_read_only_bytes") == 0 && !maps_a_slab();
    })) << signal;
  }
}

TEST_F(CudaClientTest, a_dead_nodes_memory_does_not_wait_for_the_pinning_of_its_other_slabs) {
  NodeProcess node({"--dram-bytes", "256MiB", "--slab-bytes", "4MiB"});
  BlockPool pool(cuda_config(node, DataPath::automatic), {.plane_kib = 256, .blocks = 64});
  for (uint32_t first = 0; first < 64; first += 8) ASSERT_TRUE(pool.store(ids_from(first, 8)));
  stand_in_set("pin_ms=32000");  // half a second for each of at least 16 slabs
  EXPECT_TRUE(pool.end(pool.load(ids_from(0, 64), 0)).status.ok());
  ASSERT_TRUE(holds_within(std::chrono::seconds(30),
                           [] { return stand_in_count("pinned_read_only_bytes") > 0; }));
  ASSERT_LT(stand_in_count("pinned_read_only_bytes"), 32 * kMiB);
  node.kill();
  EXPECT_TRUE(holds_within(std::chrono::seconds(2), [] { return !maps_a_slab(); }));
}

TEST_F(CudaClientTest, unpinning_a_dead_nodes_slabs_leaves_the_driver_half_of_the_time) {
  NodeProcess node({"--dram-bytes", "128MiB", "--slab-bytes", "4MiB"});
  BlockPool pool(cuda_config(node, DataPath::automatic), {.plane_kib = 256, .blocks = 32});
  for (uint32_t first = 0; first < 32; first += 8) ASSERT_TRUE(pool.store(ids_from(first, 8)));
  pool.load_until_pinned(chunks_);
  stand_in_set("unpin_ms=832");  // each slab takes as long as one of 256 MiB
  const int64_t unpins = stand_in_count("cuMemHostUnregister"),
                hurried = stand_in_count("hurried_unpins");
  node.kill();
  EXPECT_TRUE(holds_within(std::chrono::seconds(60), [] { return !maps_a_slab(); }));
  EXPECT_GE(stand_in_count("cuMemHostUnregister") - unpins, 8);
  EXPECT_EQ(stand_in_count("hurried_unpins"), hurried);
}

TEST_F(CudaClientTest, no_load_or_save_waits_for_pinning) {
  const NodeProcess node({"--dram-bytes", "64MiB"});
  BlockPool pool(cuda_config(node, DataPath::automatic), {});
  stand_in_set("hold_pins=1");
  EXPECT_TRUE(pool.store(chunks_));
  expect_load(&pool);
  EXPECT_TRUE(
      holds_within(std::chrono::seconds(30), [] { return stand_in_count("held_pins") == 1; }));
  expect_load(&pool);
  EXPECT_EQ(pool.sdk().statistics().bytes_from_views, 0u);
  stand_in_set("hold_pins=0");
  pool.load_until_pinned(chunks_);
}

TEST_F(CudaClientTest, a_table_without_room_runs_in_parts_and_pins_nothing) {
  const auto device = *open_device("cuda:0");
  const auto ring = *PinnedMemory::allocate(device.get(), 64 * kKiB);
  const auto queue = *CopyQueue::create(device.get(), 8 * kKiB);
  const int64_t pins = stand_in_count("cuMemHostRegister_v2");
  Prng(1).fill(ring->span());
  std::vector<std::byte> engine(ring->span().size());
  std::vector<CopyPiece> copies;
  std::vector<ChecksumPiece> sums;
  for (uint64_t at = 0; at < engine.size(); at += 128) {
    copies.push_back({&engine[at], &ring->span()[at], 128});
    sums.push_back({&ring->span()[at], 128});
  }
  EXPECT_TRUE(CopyQueue::wait_until_ended([&](const auto& ended) {
                queue->start(copies, DeviceOrder{}, ended);
              }).ok());
  EXPECT_TRUE(std::ranges::equal(engine, ring->span()));
  EXPECT_TRUE(
      CopyQueue::wait_until_ended([&](const auto& ended) { queue->checksum(&sums, ended); }).ok());
  for (const ChecksumPiece& sum : sums) ASSERT_EQ(sum.crc, crc32c(std::span(sum.from, sum.bytes)));
  EXPECT_EQ(stand_in_count("cuMemHostRegister_v2"), pins);
}

TEST_F(CudaClientTest, without_kernels_a_save_is_one_call_and_the_client_says_so) {
  stand_in_set("no_kernels=1");
  const NodeProcess node({"--dram-bytes", "64MiB"});
  BlockPool pool(cuda_config(node, DataPath::tcp), {});
  EXPECT_TRUE(has_only_fallback(pool.sdk(), "the kernels are missing"));
  const int64_t batches = stand_in_count("cuMemcpyBatchAsync_v2"),
                copies = stand_in_count("cuMemcpyAsync");
  ASSERT_TRUE(pool.store(chunks_));
  EXPECT_EQ(stand_in_count("cuMemcpyBatchAsync_v2") - batches, pool.sdk().statistics().gathers);
  EXPECT_EQ(stand_in_count("cuMemcpyAsync"), copies);
  expect_load(&pool);
}

TEST_F(CudaClientTest, without_kernels_and_batches_the_driver_copies_each_piece) {
  stand_in_set("no_kernels=1");
  const auto rig = *GpuRig::open(0, 0);
  std::vector<std::byte> engine(128);
  Prng(1).fill(rig->host().first(128));
  const std::array<CopyPiece, 2> table = {
      {{engine.data(), rig->host().data(), 28}, {&engine[28], &rig->host()[28], 100}}};
  ASSERT_TRUE(rig->device()->copy(nullptr, table).ok());  // the default stream takes no batch
  ASSERT_TRUE(rig->gpu().call("waiting", rig->gpu().driver().drain, nullptr).ok());
  EXPECT_TRUE(std::ranges::equal(engine, rig->host().first(128)));
}

TEST_F(CudaClientTest, without_read_only_pinning_it_says_so_and_still_reads_the_hbm_tier) {
  stand_in_set("gpu=B300,guard=1");
  const NodeProcess node({"--dram-bytes", "64MiB", "--hbm-bytes", "64MiB", "--hbm-device", "cuda:0",
                          "--hbm-tenant", "default"});
  BlockPool pool(cuda_config(node, DataPath::automatic), {});
  EXPECT_TRUE(has_only_fallback(pool.sdk(), "cannot pin read-only memory"));
  ASSERT_TRUE(pool.store(chunks_));
  expect_load(&pool);
  pool.load_until_pinned(chunks_);
  expect_load(&pool);
  const Completion viewed = pool.end(pool.load(chunks_, 0));
  EXPECT_EQ(viewed.tier_bytes[static_cast<size_t>(Tier::hbm)], chunks_.size() * pool.chunk_bytes());
  EXPECT_EQ(stand_in_count("pinned_read_only_bytes"), 0);
}

TEST_F(CudaClientTest, a_slab_that_cannot_be_pinned_is_reported) {
  stand_in_set("refuse_pins=1");
  const NodeProcess node({"--dram-bytes", "64MiB"});
  BlockPool pool(cuda_config(node, DataPath::automatic), {});
  ASSERT_TRUE(pool.store(chunks_));
  expect_load(&pool);
  EXPECT_TRUE(holds_within(std::chrono::seconds(30),
                           [&] { return has_only_fallback(pool.sdk(), "is not pinned"); }));
  expect_load(&pool);
}
}  // namespace
}  // namespace terrace::e2e
