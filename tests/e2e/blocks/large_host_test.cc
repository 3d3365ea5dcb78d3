// Goal: the short paths of a local engine are taken, deliver the right bytes, and survive faults;
// and no limit of a small machine costs hits. Method: a real node, with and without I/O threads.
#include <csignal>
#include <filesystem>
#include <fstream>
#include <future>

#include "tests/e2e/blocks/block_pool.h"
#include "tests/e2e/blocks/watched_device.h"

namespace terrace::e2e::large_host {
namespace {

constexpr BlockPool::Shape kLargeChunks{.layers = 6, .plane_kib = 512, .blocks = 16};  // 3 MiB
constexpr uint32_t kChunks = 8;

class LargeHostTest : public ::testing::TestWithParam<const char*> {
 protected:
  /// After a restart, only NVMe has the stored chunks.
  void restart(const char* promote_hits = "0") {
    pool_.reset();
    if (node_ != nullptr) {
      node_->signal(SIGTERM);
      ASSERT_EQ(node_->wait(), 0);
    }
    node_ = std::make_unique<NodeProcess>(std::vector<std::string>{
        "--dram-bytes", "64MiB", "--slab-bytes", "64MiB", "--data-directory", directory_.path(),
        "--nvme-bytes", "256MiB", "--promote-hits", promote_hits, "--io-threads", GetParam()});
    ClientConfig config = blocks_config(*node_, late_device(0), DataPath::shm, 8 * kMiB);
    config.save_ring_bytes = 32 * kMiB;
    pool_ = std::make_unique<BlockPool>(config, kLargeChunks);
  }
  void SetUp() override {
    restart();
    store(chunks_);
  }
  void store(std::span<const uint32_t> chunks) {
    for (uint32_t i = 0; i < chunks.size(); ++i) pool_->compute(chunks[i], i);
    const Completion done = pool_->end(pool_->save(chunks, 0, {.durability = Durability::nvme}));
    ASSERT_TRUE(done.status.ok()) << done.status.to_string();
  }
  void pin_slab() {
    store(ids_from(1000, 1));
    pool_->load_until_pinned(ids_from(1000, 1));
  }
  uint64_t load_from(Tier tier, const BlockOptions& options = {}) {
    for (uint32_t i = 0; i < kChunks; ++i) pool_->compute(999, kChunks + i);
    const Completion done = pool_->end(pool_->load(chunks_, kChunks, options));
    EXPECT_EQ(pool_->count_held(chunks_, kChunks), kChunks) << done.status.to_string();
    return done.tier_bytes[static_cast<size_t>(tier)] / pool_->chunk_bytes();
  }
  void load_with_one_damaged(const BlockOptions& options);

  const std::vector<uint32_t> chunks_ = ids_from(0, kChunks);
  ScratchDirectory directory_;
  std::unique_ptr<NodeProcess> node_;
  std::unique_ptr<BlockPool> pool_;
};
INSTANTIATE_TEST_SUITE_P(IoThreads, LargeHostTest, ::testing::Values("1", "2"));

TEST_P(LargeHostTest, the_node_copies_a_save_from_the_ring_itself) {
  EXPECT_EQ(node_->metric("terrace_server_put_mapped_bytes_total"), kChunks * pool_->chunk_bytes());
  EXPECT_EQ(load_from(Tier::dram), kChunks);
}

TEST_P(LargeHostTest, a_client_that_ends_inside_a_save_leaves_whole_chunks_or_none) {
  const auto more = ids_from(100, kChunks);
  for (uint32_t i = 0; i < kChunks; ++i) pool_->compute(more[i], i);
  node_->signal(SIGSTOP);
  const Completion late = pool_->end(pool_->save(more, 0, {.deadline = milliseconds(300)}));
  EXPECT_FALSE(late.status.ok());
  pool_.reset();  // the device has overwritten the ring's slots by now
  node_->signal(SIGCONT);
  restart();
  const Completion done = pool_->end(pool_->load(more, kChunks));
  for (uint32_t i = 0; i < kChunks; ++i)
    EXPECT_TRUE(done.key_codes[i] == StatusCode::kNotFound || pool_->holds(more[i], kChunks + i));
  EXPECT_EQ(load_from(Tier::nvme), kChunks);
}

TEST_P(LargeHostTest, the_device_reads_chunks_from_nvme_where_they_land_while_dram_is_full) {
  restart();
  pin_slab();
  for (const uint32_t first : {100u, 200u, 300u}) store(ids_from(first, kChunks));
  const uint64_t before = pool_->sdk().statistics().bytes_from_views;
  for (int round = 0; round < 3; ++round) EXPECT_EQ(load_from(Tier::nvme), kChunks);
  EXPECT_EQ(pool_->sdk().statistics().bytes_from_views - before,
            pool_->chunk_bytes() * 3 * kChunks);
  EXPECT_EQ(node_->counter("shm_bytes_bounced"), 0u);
}

TEST_P(LargeHostTest, such_loads_count_towards_a_promotion) {
  restart("2");
  pin_slab();
  EXPECT_EQ(load_from(Tier::nvme), kChunks);
  EXPECT_EQ(load_from(Tier::nvme), kChunks);
  EXPECT_EQ(load_from(Tier::dram), kChunks);
}

TEST_P(LargeHostTest, a_load_by_layer_reads_each_byte_from_nvme_once_and_where_it_lands) {
  restart("2");
  pin_slab();
  const uint64_t viewed = pool_->sdk().statistics().bytes_from_views;
  const double verified = node_->metric("terrace_storage_bytes_verified_total");
  EXPECT_EQ(load_from(Tier::nvme, {.by_layer = true}), kChunks);
  const uint64_t bytes = pool_->chunk_bytes() * kChunks;
  EXPECT_EQ(pool_->sdk().statistics().bytes_from_views - viewed, bytes);
  EXPECT_EQ(node_->metric("terrace_storage_bytes_verified_total") - verified, bytes);
  EXPECT_EQ(node_->counter("shm_bytes_bounced"), 0u);
}

void LargeHostTest::load_with_one_damaged(const BlockOptions& options) {
  const auto known = pool_->bytes_of(7, 3).first(64);
  const std::string wanted(reinterpret_cast<const char*>(known.data()), known.size());
  restart();
  pin_slab();
  std::fstream file(directory_.path() + "/terrace.dat");
  std::string all(256 * kMiB, '\0');
  file.read(all.data(), std::ssize(all));
  ASSERT_NE(all.find(wanted), std::string::npos);
  ASSERT_TRUE(file.seekp(static_cast<std::streamoff>(all.find(wanted))) << "damage" << std::flush);
  const Completion done = pool_->end(pool_->load(chunks_, kChunks, options));
  for (const uint32_t i : chunks_) EXPECT_EQ(done.key_codes[i] == StatusCode::kOk, i != 3) << i;
  EXPECT_EQ(pool_->count_held(chunks_, kChunks), kChunks - 1);
}

TEST_P(LargeHostTest, a_chunk_that_is_damaged_on_nvme_is_never_shown) {
  load_with_one_damaged({});
}

TEST_P(LargeHostTest, a_layer_that_is_damaged_on_nvme_is_never_shown) {
  load_with_one_damaged({.by_layer = true});
}

TEST(LargeHostLimitsTest, a_load_does_not_wait_for_a_slab_to_be_pinned) {
  const NodeProcess node({"--dram-bytes", "32MiB"});
  const auto device = std::make_shared<WatchedDevice>(late_device(0), [](const auto&) {});
  std::promise<void> pinned;
  device->hold_slabs_until(pinned.get_future().share());
  BlockPool pool(blocks_config(node, device, DataPath::shm), {});
  const auto chunks = ids_from(0, 16);
  EXPECT_TRUE(pool.store(chunks));
  EXPECT_TRUE(pool.end(pool.load(chunks, 16)).status.ok());
  EXPECT_EQ(pool.count_held(chunks, 16), chunks.size());
  EXPECT_EQ(pool.sdk().statistics().bytes_from_views, 0u);
  pinned.set_value();
  pool.load_until_pinned(chunks);
}

TEST(LargeHostLimitsTest, a_lookup_hits_when_its_session_has_no_lease_left) {
  const NodeProcess node({"--dram-bytes", "32MiB"});
  TestClient client(node.endpoint(), kMiB);
  ASSERT_EQ(put_surely(&client, "block", 4096), StatusCode::kOk);
  const ChunkKey key = client.key("block");
  LookupOptions options;
  options.lease = seconds(60);
  for (size_t i = 0; i < kLeasesPerSessionMax + 3; ++i) {
    const OpId op = *client.sdk().lookup(client.ns(), {&key, 1}, options);
    ASSERT_EQ(client.sdk().wait(op, seconds(30))->keys.at(0).code, StatusCode::kOk) << i;
  }
  EXPECT_EQ(node.metric("terrace_server_leases_refused_total"), 3);
}

TEST(LargeHostLimitsTest, a_client_of_one_node_gets_the_io_threads_that_it_asks_for) {
  const NodeProcess node({"--dram-bytes", "32MiB"});
  ClientConfig config = TestClient::config(node.endpoint());
  config.io_threads = 8;
  const TestClient client(config, kMiB);
  size_t threads = 0;
  for (const auto& task : std::filesystem::directory_iterator("/proc/self/task")) {
    std::string name;
    std::ifstream(task.path() / "comm") >> name;
    if (name == "terrace-io") ++threads;
  }
  EXPECT_EQ(threads, 8u);
}
}  // namespace
}  // namespace terrace::e2e::large_host
