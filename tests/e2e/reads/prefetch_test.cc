// Goal: a prefetch brings objects to DRAM on their nodes without a byte to the client, and counts
// in no hit ratio. Clients that load the same objects at one time cause one read of the device.
// Method: real nodes, restarted so that only NVMe or the shared tier has the objects. A stopped
// node gets all requests at once. Every byte is compared, and the node counts the bytes that it
// reads.
#include <csignal>

#include "tests/e2e/blocks/block_pool.h"

namespace terrace::e2e {
namespace {

std::unique_ptr<NodeProcess> node_with_nvme(const ScratchDirectory& data) {
  return std::make_unique<NodeProcess>(std::vector<std::string>{
      "--data-directory", data.path(), "--nvme-bytes", "80MiB", "--scrub-period-s", "0",
      "--dram-bytes", "32MiB", "--slab-bytes", "32MiB"});
}

void restart_cold(std::unique_ptr<NodeProcess>* node, const ScratchDirectory& data) {
  (*node)->signal(SIGTERM);
  (*node)->wait();
  *node = node_with_nvme(data);
}

Completion prefetched(TestClient* client, const std::vector<std::string>& names,
                      const OpOptions& options = {}) {
  std::vector<ChunkKey> keys;
  keys.reserve(names.size());
  for (const std::string& name : names) keys.push_back(client->key(name));
  const OpId op = *client->sdk().prefetch(client->ns(), keys, options);
  return *client->sdk().wait(op, std::chrono::seconds(60));
}

TEST(PrefetchTest, each_node_brings_its_objects_to_dram) {
  constexpr uint64_t kBytes = 300'000;
  const ScratchDirectory data, shared;
  auto local = node_with_nvme(data);
  const std::vector<std::string> flags = {
      "--shared-directory", shared.path(), "--shared-bytes-max", "1GiB",
      "--dram-bytes",       "32MiB",       "--slab-bytes",       "32MiB"};
  auto remote = std::make_unique<NodeProcess>(flags);
  std::vector<std::string> names;
  {
    TestClient to_nvme(local->endpoint(), kMiB), to_shared(remote->endpoint(), kMiB);
    for (int i = 0; i < 24; ++i) {
      const std::string& name = names.emplace_back("o" + std::to_string(i));
      ASSERT_EQ(i < 20 ? to_nvme.put(name, kBytes, Durability::nvme, 3)
                       : to_shared.put(name, kBytes, Durability::shared, 3),
                StatusCode::kOk);
    }
  }
  restart_cold(&local, data);
  remote = std::make_unique<NodeProcess>(flags);
  ClientConfig config = TestClient::config(local->endpoint());
  config.endpoints.push_back(remote->endpoint());
  config.node_patience = std::chrono::seconds(10);
  TestClient client(config, kMiB);
  ASSERT_TRUE(holds_within(std::chrono::seconds(30),
                           [&] { return remote->counter("shared_listings") > 0; }));

  names.emplace_back("absent");
  const Completion done = prefetched(&client, names);
  std::vector<StatusCode> codes(24, StatusCode::kOk);
  codes.push_back(StatusCode::kNotFound);
  EXPECT_EQ(done.key_codes, codes);
  EXPECT_EQ(local->counter("promotions"), 20u);
  EXPECT_EQ(remote->counter("shared_hits"), 4u);
  for (const auto* node : {local.get(), remote.get()}) {
    EXPECT_LE(node->metric("terrace_server_served_bytes_total"), 0);
    EXPECT_LE(node->metric("terrace_server_requested_objects_total"), 0);
  }
  names.pop_back();
  for (const std::string& name : names) {
    Completion fetched;
    ASSERT_EQ(client.fetch(name, kBytes, &fetched), StatusCode::kOk);
    EXPECT_EQ(fetched.tier_bytes[static_cast<size_t>(Tier::dram)], kBytes);
  }
  EXPECT_GT(local->metric("terrace_server_served_bytes_total"), 0);
  EXPECT_GT(local->metric("terrace_server_requested_objects_total"), 0);
}

TEST(PrefetchTest, eight_loads_of_ten_chunks_read_the_device_once) {
  const std::vector<uint32_t> chunks = ids_from(0, 10);
  for (const uint16_t plane_kib : {uint16_t{8}, uint16_t{128}}) {
    const ScratchDirectory data;
    auto node = node_with_nvme(data);
    const auto pool_of = [&](DataPath path) {
      return std::make_unique<BlockPool>(blocks_config(*node, late_device(0), path, 32 * kMiB),
                                         BlockPool::Shape{4, plane_kib, 40});
    };
    ASSERT_TRUE(pool_of(DataPath::tcp)->store(chunks));
    restart_cold(&node, data);
    const std::array pools = {pool_of(DataPath::tcp), pool_of(DataPath::shm)};
    const auto read = [&] {
      return static_cast<uint64_t>(node->metric("terrace_storage_device_read_bytes_total"));
    };
    const uint64_t before = read();
    // The views of the client on this host must read nothing.
    BlockPool& near = *pools[1];
    const std::vector<ChunkKey> keys = near.keys(chunks);
    const NamespaceId ns = near.batch({}, {}).ns;
    EXPECT_EQ(near.end(*near.sdk().view(ns, keys, {})).status.code(),
              StatusCode::kFailedPrecondition);
    EXPECT_EQ(read(), before);

    BlockPool& far = *pools[0];
    const uint64_t submitted = far.sdk().statistics().operations;
    node->signal(SIGSTOP);
    std::vector<OpId> loads;
    for (uint32_t i = 0; i < 8; ++i) loads.push_back(pools[i / 4]->load(chunks, i % 4 * 10));
    EXPECT_TRUE(holds_within(std::chrono::seconds(30),
                             [&] { return far.sdk().statistics().operations >= submitted + 4; }));
    // The client sends in order. So its fetches have left when this lookup has expired.
    far.end(*far.sdk().lookup(far.batch({}, {}).ns, keys,
                              {{.deadline = std::chrono::milliseconds(20)}}));
    node->signal(SIGCONT);
    for (uint32_t i = 0; i < 8; ++i) {
      EXPECT_TRUE(pools[i / 4]->end(loads[i]).status.ok());
      EXPECT_EQ(pools[i / 4]->count_held(chunks, i % 4 * 10), chunks.size());
    }
    EXPECT_EQ(read() - before, chunks.size() * (near.chunk_bytes() + kSectorBytes));
  }
}
}  // namespace
}  // namespace terrace::e2e
