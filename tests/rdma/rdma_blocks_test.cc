// Goal: blocks of a device's memory are saved and loaded over RDMA, although the engine registers
// nothing. Method: a real node on an RDMA device, and the test device.
#include "tests/e2e/blocks/block_pool.h"

namespace terrace::e2e {
namespace {

TEST(RdmaBlocks, go_through_the_registered_rings) {
  NodeProcess node({"--rdma", "true", "--shm", "false", "--dram-bytes", "64MiB"});
  BlockPool pool(blocks_config(node, late_device(), DataPath::rdma), {});
  const std::vector<uint32_t> chunks = ids_from(0, 32);
  ASSERT_TRUE(pool.store(chunks));
  EXPECT_TRUE(pool.end(pool.load(chunks, 100)).status.ok());
  EXPECT_EQ(pool.count_held(chunks, 100), chunks.size());
  EXPECT_EQ(pool.sdk().nodes()[0].data_path, DataPath::rdma);
}

TEST(RdmaBlocks, of_the_hosts_node_come_from_views) {
  NodeProcess node({"--rdma", "true", "--dram-bytes", "64MiB"});
  BlockPool pool(blocks_config(node, late_device(), DataPath::rdma), {});
  const std::vector<uint32_t> chunks = ids_from(0, 8);
  ASSERT_TRUE(pool.store(chunks));
  pool.load_until_pinned(chunks);
  EXPECT_EQ(pool.count_held(chunks, 0), chunks.size());
  EXPECT_EQ(node.counter("rdma_bytes_sent"), 0u);
}
}  // namespace
}  // namespace terrace::e2e
