// Goal: after a kill, a node with two data files has the objects on both. If one file is missing,
// the node starts without its objects and stores new ones on the other file. When the file is back,
// the node has all objects. Method: real processes and files. Every fetched byte is compared.
#include <gtest/gtest.h>

#include <filesystem>

#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {
constexpr uint64_t kSmallObjectBytes = 300'000;
constexpr int kObjects = 40;
constexpr int kAttemptsMax = 5;

class Devices : public ::testing::Test {
 protected:
  std::vector<std::string> flags() const {
    return {"--data-directory", scratch_.path(),
            "--data-file",      a_ + "," + b_,
            "--nvme-bytes",     "64MiB",
            "--dram-bytes",     "32MiB",
            "--scrub-period-s", "0"};
  }
  /// Kills the node afterwards. A busy machine can stall a file's writes, and the node then gives
  /// that file no objects. So it begins again if the node has counted a slow device.
  void store_objects() {
    for (int attempt = 1;; ++attempt) {
      NodeProcess node(flags());
      TestClient client(node.endpoint());
      for (int i = 0; i < kObjects; ++i) {
        const StatusCode stored =
            client.put(std::to_string(i), kSmallObjectBytes, Durability::nvme);
        ASSERT_EQ(stored, StatusCode::kOk) << i;
      }
      const bool was_slow = node.metric("terrace_storage_device_slow_total") > 0;
      node.kill();
      if (!was_slow || attempt == kAttemptsMax) return;
      std::filesystem::remove_all(scratch_.path());
      std::filesystem::create_directory(scratch_.path());
    }
  }
  int found(TestClient* client) {
    int count = 0;
    for (int i = 0; i < kObjects; ++i) {
      count += client->fetch(std::to_string(i), kSmallObjectBytes) == StatusCode::kOk ? 1 : 0;
    }
    return count;
  }
  ScratchDirectory scratch_;
  const std::string a_ = scratch_.path() + "/a.dat";
  const std::string b_ = scratch_.path() + "/b.dat";
};

TEST_F(Devices, one_of_two_files_goes_and_comes_back) {
  ASSERT_NO_FATAL_FAILURE(store_objects());
  {
    NodeProcess node(flags());
    TestClient client(node.endpoint());
    EXPECT_EQ(found(&client), kObjects);
    node.kill();
  }
  std::filesystem::rename(b_, scratch_.path() + "/away");
  {
    NodeProcess node(flags());
    TestClient client(node.endpoint());
    const int there = found(&client);
    EXPECT_GT(there, kObjects / 5);
    EXPECT_LT(there, kObjects * 4 / 5);
    ASSERT_EQ(client.put("another", kSmallObjectBytes, Durability::nvme), StatusCode::kOk);
    node.kill();
  }
  EXPECT_FALSE(std::filesystem::exists(b_)) << "not made anew";
  std::filesystem::rename(scratch_.path() + "/away", b_);
  NodeProcess node(flags());
  TestClient client(node.endpoint());
  EXPECT_EQ(found(&client), kObjects);
  EXPECT_EQ(client.fetch("another", kSmallObjectBytes), StatusCode::kOk);
}
}  // namespace
}  // namespace terrace::e2e
