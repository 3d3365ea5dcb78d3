// Goal: RDMA moves blocks to and from a GPU's memory, no CPU reads them, and damage is a counted
// miss. Without a passed self-test the host's rings serve. Method: a real node on RDMA devices, and
// the stand-in driver, whose guard ends the process if a CPU touches the device's memory.
#include <cstring>

#include "tests/cuda/stand_in_fixture.h"

namespace terrace::e2e {
namespace {

class RdmaGpuTest : public StandInTest {
 protected:
  /// Returns the bytes of the load that went to the device's memory directly.
  uint64_t expect_load(BlockPool* pool, const BlockOptions& options = {}) const {
    const uint64_t before = pool->sdk().statistics().bytes_gpu_direct;
    for (uint32_t i = 0; i < chunks_.size(); ++i) pool->compute(999, 100 + i);
    EXPECT_EQ(pool->end(pool->load(chunks_, 100, options)).status.message(), "");
    EXPECT_EQ(pool->count_held(chunks_, 100), chunks_.size());
    EXPECT_EQ(pool->sdk().nodes()[0].data_path, DataPath::rdma);
    return pool->sdk().statistics().bytes_gpu_direct - before;
  }
  ClientConfig config() const { return cuda_config(node_, DataPath::rdma); }

  NodeProcess node_{{"--rdma", "true", "--shm", "false", "--dram-bytes", "64MiB"}};
  const std::vector<uint32_t> chunks_ = ids_from(0, 80);  // more than the load ring holds
};

TEST_F(RdmaGpuTest, no_cpu_touches_the_blocks_and_a_flipped_bit_is_a_counted_miss) {
  stand_in_set("gpu=A100");
  BlockPool pool(config(), {});
  ASSERT_EQ(pool.sdk().device_fallbacks(), std::vector<std::string>());
  stand_in_set("guard=1");
  const uint64_t bytes = chunks_.size() * pool.chunk_bytes();
  ASSERT_TRUE(pool.store(chunks_));
  EXPECT_EQ(pool.sdk().statistics().bytes_gpu_direct, bytes);
  EXPECT_EQ(expect_load(&pool), bytes);
  EXPECT_EQ(expect_load(&pool, {.by_layer = true}), bytes);
  EXPECT_EQ(stand_in_count("cuFlushGPUDirectRDMAWrites"),
            stand_in_count("terrace_checksum_pieces"));

  stand_in_set("flips=1");
  const Completion damaged = pool.end(pool.load(chunks_, 100));
  EXPECT_EQ(std::ranges::count(damaged.key_codes, StatusCode::kDataLoss), 1);
  EXPECT_EQ(std::ranges::count(damaged.key_codes, StatusCode::kOk), chunks_.size() - 1);
  EXPECT_EQ(pool.sdk().statistics().crc_failures, 1u);
  EXPECT_EQ(expect_load(&pool), bytes) << "the node's copy is whole, so it stays";

  const OpId cut = pool.load(chunks_, 100);
  node_.kill();
  const Completion partial = pool.end(cut);
  for (uint32_t i = 0; i < chunks_.size(); ++i)
    EXPECT_TRUE(partial.key_codes[i] != StatusCode::kOk || pool.holds(i, 100 + i));
}

TEST_F(RdmaGpuTest, coded_blocks_are_decoded_from_the_devices_ring) {
  const auto client = *Client::open(config());
  stand_in_set("guard=1");
  Fingerprint model;
  model.model_id = "coded";
  model.geometry.tokens_per_chunk = 16;
  model.geometry.layers.assign(2, {2, 64});
  const NamespaceId ns = *client->open_coded_namespace("coded", model);
  constexpr uint64_t kPlane = 4096;
  constexpr uint32_t kChunks = 8;
  std::vector<std::byte> saved(kPlane * 4 * kChunks);
  Prng(1).fill(saved);
  for (uint64_t i = 1; i < saved.size(); i += 2) saved[i] = std::byte{0x3f};
  std::vector<std::byte> memory = saved;
  std::vector<DeviceSegment> segments;
  for (uint16_t s = 0; s < 4; ++s) {
    segments.push_back({&memory[kPlane * s * kChunks], kPlane, kPlane, kChunks,
                        static_cast<uint16_t>(s / 2),
                        s % 2 == 0 ? SectionKind::k_plane : SectionKind::v_plane});
  }
  const std::vector<ChunkKey> keys = *client->prefix_keys(ns, ids_from(0, size_t{16} * kChunks));
  const std::vector<uint32_t> ids = ids_from(0, kChunks);
  const BlockBatch batch{ns, segments, keys, ids};
  const auto end = [&](const StatusOr<OpId>& op) {
    return *client->wait(*op, std::chrono::seconds(60));
  };
  ASSERT_TRUE(end(client->save_blocks({&batch, 1}, {})).status.ok());
  for (const bool by_layer : {false, true}) {
    std::memset(memory.data(), 0, memory.size());
    const ClientStatistics before = client->statistics();
    const Completion loaded = end(client->load_blocks({&batch, 1}, {.by_layer = by_layer}));
    EXPECT_TRUE(loaded.status.ok() && memory == saved);
    EXPECT_EQ(client->statistics().chunks_exact - before.chunks_exact, kChunks);
    EXPECT_GE(client->statistics().bytes_gpu_direct - before.bytes_gpu_direct, loaded.bytes);
  }
}

TEST_F(RdmaGpuTest, a_gpu_with_little_free_memory_holds_a_part_of_a_ring) {
  stand_in_set("free_mib=32");
  BlockPool pool(config(), {});
  EXPECT_TRUE(has_only_fallback(pool.sdk(), "room for 4 of the 8 MiB of the save ring"));
  stand_in_set("guard=1");
  ASSERT_TRUE(pool.store(chunks_));
  EXPECT_EQ(pool.sdk().statistics().bytes_gpu_direct, 4 * kMiB);
  expect_load(&pool);
}

TEST_F(RdmaGpuTest, without_a_passed_self_test_the_hosts_rings_serve) {
  for (const auto& [settings, why] : {std::pair("gpu=RTX5090", "no GPUDirect RDMA"),
                                      std::pair("guard=1", "through nvidia-peermem: registering"),
                                      std::pair("flips=8", "the self-test found wrong bytes")}) {
    stand_in_set("reset");
    stand_in_set(settings);
    BlockPool pool(config(), {});
    EXPECT_TRUE(has_only_fallback(pool.sdk(), why)) << settings;
    ASSERT_TRUE(pool.store(chunks_));
    EXPECT_EQ(expect_load(&pool), 0u);
  }
  ClientConfig off = config();
  off.gpu_direct = false;
  BlockPool pool(off, {});
  EXPECT_EQ(expect_load(&pool), 0u);
  EXPECT_EQ(pool.sdk().statistics().device_fallbacks, 0u);
}
}  // namespace
}  // namespace terrace::e2e
