// Goal: over RDMA, a client with I/O threads verifies every byte, and a fetch can be cancelled
// while they read its memory. Method: a real node on an RDMA device.
#include <gtest/gtest.h>

#include <thread>

#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

TEST(RdmaIoThreads, fetches_are_verified_and_can_be_cancelled) {
  constexpr uint64_t kObject = 4u << 20;
  NodeProcess node({"--rdma", "true", "--shm", "false", "--dram-bytes", "64MiB"});
  ClientConfig config = TestClient::config(node.endpoint());
  config.io_threads = 2;
  config.data_path = DataPath::rdma;
  TestClient client(config, 16u << 20);
  ASSERT_EQ(client.sdk().nodes()[0].data_path, DataPath::rdma);
  ASSERT_EQ(put_surely(&client, "o", kObject), StatusCode::kOk);
  const std::vector<Fragment> whole{{0, client.region(), 0, kObject}};
  const FetchItem item{client.key("o"), whole};
  for (int i = 0; i < 10; ++i) {
    const uint64_t verified = client.sdk().statistics().bytes_verified;
    ASSERT_EQ(client.fetch("o", kObject), StatusCode::kOk);
    EXPECT_EQ(client.sdk().statistics().bytes_verified, verified + kObject);
    const auto cancelled = client.sdk().fetch(client.ns(), {&item, 1}, {});
    ASSERT_TRUE(cancelled.ok());
    std::this_thread::sleep_for(std::chrono::milliseconds(2 * i));
    client.sdk().cancel(*cancelled);
    ASSERT_TRUE(client.sdk().wait(*cancelled, std::chrono::seconds(20)).ok());
  }
}
}  // namespace
}  // namespace terrace::e2e
