// Goal: loads into host memory take one copy, on every path and for odd shapes, and lose only what
// a fault hits; close() frees the rings. Method: a real node, and blocks that follow from a seed.
#include <csignal>
#include <filesystem>
#include <fstream>
#include <optional>

#include "tests/e2e/blocks/block_pool.h"

namespace terrace::e2e::host_blocks {
namespace {

constexpr uint32_t kChunks = 6, kOther = 999;
/// Planes that are no whole sectors or units, very many planes, and long planes.
constexpr BlockPool::Shape kShapes[] = {{7, 333, kChunks}, {500, 5, kChunks}, {3, 1023, kChunks}};

class HostBlocksTest : public ::testing::TestWithParam<const char*> {
 protected:
  /// Afterwards only NVMe has the stored chunks.
  void restart() {
    if (node_ != nullptr) {
      node_->signal(SIGTERM);
      ASSERT_EQ(node_->wait(), 0);
    }
    node_ = std::make_unique<NodeProcess>(std::vector<std::string>{
        "--dram-bytes", "128MiB", "--data-directory", directory_->path(), "--nvme-bytes", "128MiB",
        "--promote-hits", "0", "--scrub-period-s", "0", "--io-threads", GetParam()});
  }
  void SetUp() override {
    node_.reset();
    directory_.emplace();
    restart();
  }
  BlockPool open(const BlockPool::Shape& shape, DataPath path, uint64_t ring_bytes = 64 * kMiB) {
    ClientConfig config = blocks_config(*node_, *open_device("cpu"), path, ring_bytes);
    config.io_threads = static_cast<uint32_t>(std::stoi(GetParam()));
    config.save_ring_bytes = 32 * kMiB;
    return {config, shape};
  }
  Completion load(BlockPool* pool, const BlockOptions& options = {}) {
    for (const uint32_t block : chunks_) pool->compute(kOther, block);
    return pool->end(pool->load(chunks_, 0, options));
  }
  /// A ring of 1,400 KiB cuts the chunks inside units.
  void expect_one_copy(const BlockPool::Shape& shape, DataPath path, Tier tier) {
    for (const uint64_t ring_bytes : {64 * kMiB, 1400 * kKiB}) {
      BlockPool pool = open(shape, path, ring_bytes);
      const uint64_t bytes = kChunks * pool.chunk_bytes();
      for (const bool by_layer : {true, false}) {
        const Completion done = load(&pool, {.by_layer = by_layer});
        EXPECT_EQ(pool.count_held(chunks_, 0), kChunks) << done.status.to_string();
        EXPECT_EQ(done.tier_bytes[static_cast<size_t>(tier)], bytes);
      }
      const ClientStatistics counted = pool.sdk().statistics();
      EXPECT_EQ(path == DataPath::tcp ? counted.bytes_verified : counted.bytes_from_views,
                2 * bytes);
      EXPECT_EQ(counted.scatters == 0, path == DataPath::tcp);
    }
  }

  const std::vector<uint32_t> chunks_ = ids_from(0, kChunks);
  std::optional<ScratchDirectory> directory_;
  std::unique_ptr<NodeProcess> node_;
};
INSTANTIATE_TEST_SUITE_P(IoThreads, HostBlocksTest, ::testing::Values("1", "2"));

TEST_P(HostBlocksTest, no_byte_passes_the_ring) {
  for (const BlockPool::Shape& shape : kShapes) {
    SetUp();
    ASSERT_TRUE(open(shape, DataPath::tcp).store(chunks_));
    expect_one_copy(shape, DataPath::tcp, Tier::dram);
    restart();
    for (const DataPath path : {DataPath::tcp, DataPath::shm})
      expect_one_copy(shape, path, Tier::nvme);
  }
}

TEST_P(HostBlocksTest, small_chunks_take_at_most_one_read_from_nvme_for_a_pass) {
  constexpr BlockPool::Shape kSmall{8, 16, kChunks};
  ASSERT_TRUE(open(kSmall, DataPath::shm).store(chunks_));
  restart();
  BlockPool pool = open(kSmall, DataPath::shm);
  const double before = node_->metric("terrace_storage_reads_total");
  EXPECT_TRUE(load(&pool, {.by_layer = true}).status.ok());
  EXPECT_EQ(pool.count_held(chunks_, 0), kChunks);
  const double reads = node_->metric("terrace_storage_reads_total") - before;
  EXPECT_GE(reads, kChunks);
  EXPECT_LE(reads, kChunks * kSmall.layers);
  EXPECT_EQ(pool.sdk().statistics().scatters, 0u);
}

TEST_P(HostBlocksTest, damage_and_a_miss_cost_only_their_chunks) {
  BlockPool pool = open(kShapes[0], DataPath::tcp);
  ASSERT_TRUE(pool.store(ids_from(0, kChunks - 1)));
  EXPECT_EQ(load(&pool).status.code(), StatusCode::kNotFound);
  ASSERT_TRUE(node_->damage_dram(pool.bytes_of(9, 2).first(64)));
  const Completion done = load(&pool);
  EXPECT_EQ(done.key_codes[2], StatusCode::kDataLoss);
  EXPECT_EQ(done.key_codes.back(), StatusCode::kNotFound);
  EXPECT_TRUE(pool.holds(kOther, kChunks - 1));
  EXPECT_EQ(pool.count_held(chunks_, 0), kChunks - 2);
}

TEST_P(HostBlocksTest, no_byte_arrives_after_the_end_of_a_late_load) {
  BlockPool pool = open(kShapes[0], DataPath::tcp);
  ASSERT_TRUE(pool.store(chunks_));
  ASSERT_TRUE(load(&pool).status.ok());
  node_->signal(SIGSTOP);
  EXPECT_FALSE(load(&pool, {.deadline = milliseconds(100)}).status.ok());
  node_->signal(SIGCONT);
  // Its frames come behind those of the late load.
  EXPECT_TRUE(holds_within(std::chrono::seconds(60), [&] {
    const auto keys = pool.keys(ids_from(0, 1));
    const BlockBatch batch = pool.batch(keys, std::span(chunks_).first(1));
    const StatusOr<OpId> again = pool.sdk().load_blocks({&batch, 1}, {});
    return again.ok() && pool.end(*again).status.ok();
  }));
  for (uint32_t block = 1; block < kChunks; ++block) EXPECT_TRUE(pool.holds(kOther, block));
}

/// Mappings and descriptors of this process.
size_t holders_of_save_rings() {
  size_t count = 0;
  std::ifstream maps("/proc/self/maps");
  for (std::string line; std::getline(maps, line);) count += line.find("save-ring") != line.npos;
  std::error_code closed;
  for (const auto& file : std::filesystem::directory_iterator("/proc/self/fd"))
    count += read_symlink(file, closed).string().find("save-ring") != std::string::npos;
  return count;
}

TEST(ClosedClient, has_freed_its_rings_and_still_answers) {
  const NodeProcess node({"--dram-bytes", "32MiB"});
  const size_t before = holders_of_save_rings();
  const auto device = late_device();
  BlockPool pool(blocks_config(node, device, DataPath::shm), {});
  const auto chunks = ids_from(0, 16);
  ASSERT_TRUE(pool.store(chunks));
  EXPECT_GT(holders_of_save_rings(), before);
  const OpId op = pool.load(chunks, 16);
  const auto keys = pool.keys(chunks);
  pool.sdk().close();
  EXPECT_EQ(holders_of_save_rings(), before);
  EXPECT_EQ(device->counts().uses_after_free, 0u);
  pool.sdk().cancel(op);
  EXPECT_EQ(pool.end(op).key_codes.size(), chunks.size());
  const BlockBatch batch = pool.batch(keys, chunks);
  EXPECT_EQ(pool.sdk().load_blocks({&batch, 1}, {}).status().message(), "client is closed");
}
}  // namespace
}  // namespace terrace::e2e::host_blocks
