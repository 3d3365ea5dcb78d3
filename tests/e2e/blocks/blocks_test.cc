// Goal: blocks in a device's memory are loaded and saved with the right bytes, in the order of the
// engine's stream, through rings of any size, and also when the node fails meanwhile. Method: a
// real node, and the test device, which copies as late as it may. Every byte is compared.
#include <algorithm>
#include <csignal>

#include "tests/e2e/blocks/block_pool.h"
#include "tests/e2e/views/device_view_scenario.h"

namespace terrace::e2e {
namespace {

const std::vector<std::string> kBlocksNode = {"--dram-bytes", "128MiB", "--slab-bytes", "64MiB"};
const std::vector<uint32_t> kStoredChunks = ids_from(0, 64);
constexpr uint32_t kFree = 128;  // the first block that store() does not use

size_t count_of(const Completion& done, StatusCode code) {
  return static_cast<size_t>(std::count(done.key_codes.begin(), done.key_codes.end(), code));
}

class BlocksTest : public ::testing::TestWithParam<DataPath> {
 protected:
  void open(uint64_t ring_bytes = kMiB, int lag_ms = 2) {
    device_ = late_device(lag_ms);
    pool_ = std::make_unique<BlockPool>(blocks_config(node_, device_, GetParam(), ring_bytes),
                                        BlockPool::Shape{});
    ASSERT_TRUE(pool_->store(kStoredChunks));
    if (GetParam() == DataPath::shm) pool_->load_until_pinned(ids_from(0, 1));
  }
  void TearDown() override {
    pool_.reset();
    if (device_ == nullptr) return;
    EXPECT_EQ(device_->counts().uses_after_free, 0u);
    EXPECT_EQ(device_->counts().engine_synchronizations, 0u);
  }
  /// Work on the engine's stream that has not run yet: it copies one block to another.
  void engine_copies(uint32_t from, uint32_t to) {
    for (size_t s = 0; s < pool_->segments().size(); ++s) {
      const std::span<std::byte> target = pool_->bytes_of(s, to);
      work_.push_back({target.data(), pool_->bytes_of(s, from).data(), target.size()});
    }
    ASSERT_TRUE(device_->copy(&stream_, work_).ok());
  }

  NodeProcess node_{kBlocksNode};
  std::shared_ptr<TestDevice> device_;
  std::unique_ptr<BlockPool> pool_;
  std::vector<CopyPiece> work_;
  int stream_ = 0;  // its address names the engine's stream
};
INSTANTIATE_TEST_SUITE_P(Paths, BlocksTest, ::testing::Values(DataPath::tcp, DataPath::shm),
                         name_of_path);

TEST_P(BlocksTest, any_load_fits_any_ring) {
  for (const uint64_t ring : {12 * kKiB, 100 * kKiB, kMiB}) {  // a chunk has 64 KiB
    open(ring, 0);
    const uint64_t before = device_->counts().bytes_from_views;
    for (const bool by_layer : {false, true}) {
      const uint32_t first = by_layer ? kFree : kFree + 64;
      const Completion done = pool_->end(pool_->load(kStoredChunks, first, {.by_layer = by_layer}));
      EXPECT_TRUE(done.status.ok()) << done.status.to_string();
      EXPECT_EQ(done.bytes, kStoredChunks.size() * pool_->chunk_bytes());
      EXPECT_EQ(pool_->count_held(kStoredChunks, first), kStoredChunks.size()) << ring;
    }
    const uint64_t viewed = GetParam() == DataPath::shm ? 2 * 64 * pool_->chunk_bytes() : 0;
    EXPECT_EQ(device_->counts().bytes_from_views - before, viewed);
    EXPECT_EQ(device_->counts().bytes_unregistered, 0u);
  }
}

TEST_P(BlocksTest, a_layer_is_there_when_the_client_says_so) {
  open(256 * kKiB, 10);
  const OpId load = pool_->load(kStoredChunks, kFree, {.by_layer = true});
  for (uint32_t layer = 0; layer < 4; ++layer) {
    ASSERT_TRUE(pool_->sdk().wait_layer(load, layer, std::chrono::seconds(30)).ok());
    for (const uint32_t chunk : kStoredChunks)
      ASSERT_TRUE(pool_->holds(chunk, kFree + chunk, layer + 1));
  }
  EXPECT_TRUE(pool_->end(load).status.ok());
}

TEST_P(BlocksTest, a_missing_key_costs_only_its_block) {
  open();
  pool_->compute(7, kFree + 1);
  const std::vector<uint32_t> chunks = {1, 999, 3};
  const OpId load = pool_->load(chunks, kFree, {.by_layer = true});
  EXPECT_EQ(pool_->sdk().wait_layer(load, 0, std::chrono::seconds(30)).code(),
            StatusCode::kNotFound);
  const std::vector<StatusCode> codes = {StatusCode::kOk, StatusCode::kNotFound, StatusCode::kOk};
  EXPECT_EQ(pool_->end(load).key_codes, codes);
  EXPECT_EQ(pool_->count_held(std::vector<uint32_t>{1, 7, 3}, kFree), 3u);
}

TEST_P(BlocksTest, a_load_writes_after_the_work_on_the_engines_stream) {
  open();
  engine_copies(5, kFree);  // as when vLLM zeroes a block
  const std::vector<uint32_t> chunk = {9};
  EXPECT_TRUE(pool_->end(pool_->load(chunk, kFree, {.after = {.stream = &stream_}})).status.ok());
  DeviceEvent event = nullptr;
  ASSERT_TRUE(device_->record(&stream_, &event).ok());
  EXPECT_TRUE(device_->passed(event));
  device_->destroy_event(event);
  EXPECT_TRUE(pool_->holds(9, kFree));
}

TEST_P(BlocksTest, a_save_reads_after_the_engines_event_and_says_when_it_has_read) {
  open(kMiB, 50);
  pool_->compute(500, 0);
  engine_copies(0, kFree);
  DeviceEvent event = nullptr;
  ASSERT_TRUE(device_->record(&stream_, &event).ok());
  node_.signal(SIGSTOP);
  const std::vector<uint32_t> chunk = {500};
  const OpId save = pool_->save(chunk, kFree, {.after = {.event = event}});
  device_->destroy_event(event);
  ASSERT_TRUE(holds_within(std::chrono::seconds(10), [&] {
    return pool_->sdk().blocks_gathered(save);
  })) << "a frozen node must not hold the engine's blocks";
  pool_->compute(1, kFree);
  node_.signal(SIGCONT);
  EXPECT_TRUE(pool_->end(save).status.ok());
  EXPECT_TRUE(pool_->end(pool_->load(chunk, kFree + 1)).status.ok());
  EXPECT_TRUE(pool_->holds(500, kFree + 1));
}

TEST_P(BlocksTest, a_full_save_ring_drops_the_rest_and_delays_no_load) {
  open();
  const std::vector<uint32_t> chunks = ids_from(1000, 130);  // the ring holds 128
  for (uint32_t i = 0; i < chunks.size(); ++i) pool_->compute(chunks[i], i);
  const OpId save = pool_->save(chunks, 0);
  EXPECT_TRUE(pool_->end(pool_->load(kStoredChunks, 192)).status.ok());
  const Completion saved = pool_->end(save);
  EXPECT_EQ(count_of(saved, StatusCode::kOk), 128u);
  EXPECT_EQ(saved.key_codes.back(), StatusCode::kResourceExhausted);
  EXPECT_NE(saved.status.message().find("save_ring_bytes"), std::string::npos);
}

TEST_P(BlocksTest, saves_in_parts_wait_for_a_full_ring_and_can_be_cancelled_meanwhile) {
  open();
  const std::vector<uint32_t> chunks = ids_from(1000, 256);  // the ring holds 128
  for (uint32_t i = 0; i < chunks.size(); ++i) pool_->compute(chunks[i], i);
  node_.signal(SIGSTOP);
  const OpId fills = pool_->save(ids_from(2000, 128), 0);
  const OpId waits = pool_->save(chunks, 0, {.in_parts = true});
  const OpId cancelled = pool_->save(ids_from(3000, 9), 0, {.in_parts = true});
  pool_->sdk().cancel(cancelled);
  EXPECT_EQ(count_of(pool_->end(cancelled), StatusCode::kCancelled), 9u);
  EXPECT_FALSE(pool_->sdk().blocks_gathered(waits));
  node_.signal(SIGCONT);
  EXPECT_TRUE(pool_->end(fills).status.ok());
  EXPECT_EQ(count_of(pool_->end(waits), StatusCode::kOk), chunks.size());
  const std::vector<uint32_t> reversed(chunks.rbegin(), chunks.rend());
  EXPECT_TRUE(pool_->end(pool_->load(reversed, 0)).status.ok());
  EXPECT_EQ(pool_->count_held(reversed, 0), chunks.size());
}

TEST_P(BlocksTest, a_frozen_node_costs_a_save_in_parts_one_deadline) {
  open();
  node_.signal(SIGSTOP);
  const uint64_t gathers = device_->counts().gathers;
  const OpId save = pool_->save(ids_from(1000, 256), 0,
                                {.deadline = std::chrono::milliseconds(100), .in_parts = true});
  EXPECT_EQ(count_of(pool_->end(save), StatusCode::kDeadlineExceeded), 256u);
  EXPECT_EQ(device_->counts().gathers, gathers + 1);
}

TEST_P(BlocksTest, a_node_that_dies_during_a_load_leaves_right_blocks_and_failed_ones) {
  open(256 * kKiB, 400);
  const uint64_t before = device_->counts().scatters;
  const OpId load = pool_->load(kStoredChunks, kFree, {.by_layer = true});
  ASSERT_TRUE(
      holds_within(std::chrono::seconds(10), [&] { return device_->counts().scatters > before; }));
  node_.kill();
  const Completion done = pool_->end(load);
  EXPECT_FALSE(done.status.ok());
  for (const uint32_t chunk : kStoredChunks) {
    EXPECT_TRUE(done.key_codes[chunk] != StatusCode::kOk || pool_->holds(chunk, kFree + chunk));
  }
}

TEST_P(BlocksTest, a_frozen_node_ends_a_load_by_deadline_cancel_or_close) {
  open();
  node_.signal(SIGSTOP);
  const OpId expires =
      pool_->load(kStoredChunks, kFree, {.deadline = std::chrono::milliseconds(100)});
  EXPECT_EQ(count_of(pool_->end(expires), StatusCode::kDeadlineExceeded), kStoredChunks.size());
  const OpId cancelled = pool_->load(kStoredChunks, kFree);
  pool_->sdk().cancel(cancelled);
  EXPECT_EQ(count_of(pool_->end(cancelled), StatusCode::kCancelled), kStoredChunks.size());
  const OpId load = pool_->load(kStoredChunks, kFree), save = pool_->save(kStoredChunks, 0);
  pool_->sdk().close();
  EXPECT_EQ(pool_->end(load).status.code(), StatusCode::kCancelled);
  EXPECT_EQ(pool_->end(save).status.code(), StatusCode::kCancelled);
}

TEST(BlockSourcesTest, views_wait_for_their_quota) {
  NodeProcess node({"--dram-bytes", "64MiB", "--view-bytes-max", "1MiB"});
  const auto device = late_device();
  BlockPool pool(blocks_config(node, device, DataPath::shm), {});
  ASSERT_TRUE(pool.store(kStoredChunks));
  pool.load_until_pinned(kStoredChunks);
  const uint64_t before = device->counts().bytes_from_views;
  EXPECT_TRUE(pool.end(pool.load(kStoredChunks, kFree)).status.ok());
  EXPECT_EQ(pool.count_held(kStoredChunks, kFree), kStoredChunks.size());
  EXPECT_EQ(device->counts().bytes_from_views - before, kStoredChunks.size() * pool.chunk_bytes());
  EXPECT_TRUE(comes_to(node, "view_bytes", 0));
}

TEST(BlockSourcesTest, what_has_no_view_goes_through_the_ring) {
  NodeProcess node({"--dram-bytes", "64MiB", "--view-bytes-max", "64KiB"});
  const auto device = late_device();
  BlockPool pool(blocks_config(node, device, DataPath::shm), {});
  ASSERT_TRUE(pool.store(kStoredChunks));
  EXPECT_TRUE(pool.end(pool.load(kStoredChunks, kFree)).status.ok());
  EXPECT_EQ(pool.count_held(kStoredChunks, kFree), kStoredChunks.size());
  EXPECT_EQ(pool.sdk().statistics().bytes_verified, kStoredChunks.size() * pool.chunk_bytes());
}

TEST(BlockSourcesTest, the_device_reads_the_hbm_tier) {
  NodeProcess node(flags_with_hbm("host"));
  BlockPool pool(blocks_config(node, late_device(), DataPath::shm), {});
  ASSERT_TRUE(pool.store(kStoredChunks));
  pool.load_until_pinned(kStoredChunks);
  const uint64_t fetched = pool.sdk().statistics().bytes_fetched;
  EXPECT_TRUE(holds_within(std::chrono::seconds(30), [&] {
    const Completion done = pool.end(pool.load(kStoredChunks, kFree));
    EXPECT_EQ(pool.count_held(kStoredChunks, kFree), kStoredChunks.size());
    return done.tier_bytes[static_cast<size_t>(Tier::hbm)] ==
           kStoredChunks.size() * pool.chunk_bytes();
  }));
  EXPECT_EQ(pool.sdk().statistics().bytes_fetched, fetched);
}

TEST(BlockSourcesTest, a_cpu_copies_straight_from_views_and_has_gathered_when_the_call_returns) {
  NodeProcess node(kBlocksNode);
  BlockPool pool(blocks_config(node, *open_device("cpu"), DataPath::shm), {});
  ASSERT_TRUE(pool.store(kStoredChunks));
  const OpId save = pool.save(kStoredChunks, 0);
  EXPECT_TRUE(pool.sdk().blocks_gathered(save));
  EXPECT_EQ(count_of(pool.end(save), StatusCode::kAlreadyExists), kStoredChunks.size());
  pool.load_until_pinned(kStoredChunks);
  const uint64_t fetched = pool.sdk().statistics().bytes_fetched;
  EXPECT_TRUE(pool.end(pool.load(kStoredChunks, kFree)).status.ok());
  EXPECT_EQ(pool.count_held(kStoredChunks, kFree), kStoredChunks.size());
  EXPECT_EQ(pool.sdk().statistics().bytes_fetched, fetched);
}
}  // namespace
}  // namespace terrace::e2e
