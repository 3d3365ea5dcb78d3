// Goal: nodes with a common shared directory serve all objects that any of them has published, also
// after that node has ended. A damaged file is counted as a miss. No node serves a wrong byte.
// Method: three real nodes on one directory, of which one is killed. The test damages and truncates
// files while the nodes run. Every fetched byte is compared.
#include <gtest/gtest.h>
#include <signal.h>

#include <algorithm>
#include <filesystem>
#include <fstream>

#include "base/clock.h"
#include "tests/e2e/tiers/shared_scenario.h"

namespace terrace::e2e {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;

constexpr uint64_t kSharedObjectBytes = 1'500'000;

class SharedTest : public ::testing::Test {
 protected:
  std::unique_ptr<NodeProcess> start(std::vector<std::string> more = {}) {
    std::vector<std::string> flags = {"--shared-directory",
                                      shared_.path(),
                                      "--shared-bytes-max",
                                      "4GiB",
                                      "--dram-bytes",
                                      "64MiB",
                                      "--slab-bytes",
                                      "64MiB",
                                      "--shm",
                                      "false",
                                      "--shared-list-period-ms",
                                      "50"};
    flags.insert(flags.end(), more.begin(), more.end());
    return std::make_unique<NodeProcess>(flags);
  }
  /// Waits until the node knows the object. Returns the object's tiers, or 0 after 10 s.
  static TierMask wait_for(TestClient* client, const std::string& name) {
    SystemClock clock;
    const Nanos until = clock.now() + seconds(10);
    const std::vector<ChunkKey> keys = {client->key(name)};
    while (clock.now() < until) {
      const auto op = client->sdk().lookup(client->ns(), keys, {});
      if (!op.ok()) return 0;
      const auto done = client->sdk().wait(*op, seconds(5));
      if (done.ok() && done->status.ok() && !done->keys.empty() &&
          done->keys[0].code == StatusCode::kOk) {
        EXPECT_EQ(done->keys[0].bytes, kSharedObjectBytes);
        return done->keys[0].tiers;
      }
    }
    return 0;
  }
  /// The number of the objects n0, n1, ... that the node finds in any tier.
  static uint64_t known(TestClient* client, int count) {
    std::vector<ChunkKey> keys;
    keys.reserve(static_cast<size_t>(count));
    for (int i = 0; i < count; ++i) keys.push_back(client->key("n" + std::to_string(i)));
    const auto op = client->sdk().lookup(client->ns(), keys, {});
    if (!op.ok()) return 0;
    const auto done = client->sdk().wait(*op, seconds(5));
    if (!done.ok()) return 0;
    return static_cast<uint64_t>(
        std::count_if(done->keys.begin(), done->keys.end(),
                      [](const auto& k) { return k.code == StatusCode::kOk; }));
  }
  std::string file() const {
    for (const auto& each :
         std::filesystem::recursive_directory_iterator(shared_.path() + "/segments")) {
      if (each.is_regular_file()) return each.path();
    }
    return "";
  }
  ScratchDirectory shared_;
};

TEST_F(SharedTest, any_node_serves_what_another_published) {
  const auto one = start();
  const auto two = start();
  const auto three = start();
  TestClient writer(one->endpoint());
  TestClient reader(two->endpoint());
  TestClient late(three->endpoint());
  for (int i = 0; i < 8; ++i) {
    ASSERT_EQ(writer.put("o" + std::to_string(i), kSharedObjectBytes, Durability::shared, 3),
              StatusCode::kOk);
  }
  one->kill();
  for (int i = 0; i < 8; ++i) {
    const std::string name = "o" + std::to_string(i);
    ASSERT_EQ(wait_for(&reader, name), mask_of(Tier::shared));
    Completion done;
    ASSERT_EQ(reader.fetch(name, kSharedObjectBytes, &done), StatusCode::kOk);
    EXPECT_EQ(done.tier_bytes[static_cast<size_t>(Tier::shared)], kSharedObjectBytes);
    ASSERT_EQ(reader.fetch(name, kSharedObjectBytes, &done), StatusCode::kOk);
    EXPECT_EQ(done.tier_bytes[static_cast<size_t>(Tier::dram)], kSharedObjectBytes);
    EXPECT_EQ(wait_for(&reader, name), mask_of(Tier::shared) | mask_of(Tier::dram));
  }
  EXPECT_EQ(two->counter("shared_hits"), 8u);
  // A node that starts only now, and one that has not fetched these objects before.
  const auto again = start();
  TestClient fresh(again->endpoint());
  for (int i = 0; i < 8; ++i) {
    const std::string name = "o" + std::to_string(i);
    ASSERT_NE(wait_for(&fresh, name), 0);
    EXPECT_EQ(fresh.fetch(name, kSharedObjectBytes), StatusCode::kOk);
    ASSERT_NE(wait_for(&late, name), 0);
    EXPECT_EQ(late.fetch(name, kSharedObjectBytes), StatusCode::kOk);
  }
}

TEST_F(SharedTest, a_damaged_file_is_a_counted_miss) {
  const auto one = start();
  const auto two = start();
  TestClient writer(one->endpoint());
  TestClient reader(two->endpoint());
  for (int i = 0; i < 4; ++i) {
    const std::string name = "d" + std::to_string(i);
    ASSERT_EQ(writer.put(name, kSharedObjectBytes, Durability::shared), StatusCode::kOk);
    ASSERT_NE(wait_for(&reader, name), 0);
    if (i % 2 == 0) {
      std::fstream open(file(), std::ios::in | std::ios::out | std::ios::binary);
      open.seekg(900'000);
      const int byte = open.get();
      open.seekp(900'000);
      open.put(static_cast<char>(byte ^ 0x10));
    } else {
      std::filesystem::resize_file(file(), 900'000);
    }
    EXPECT_EQ(reader.fetch(name, kSharedObjectBytes), StatusCode::kDataLoss);
    EXPECT_EQ(reader.fetch(name, kSharedObjectBytes), StatusCode::kNotFound);
    // The node moves the file in the background. Until then file() could return it again.
    ASSERT_TRUE(comes_to(*two, "shared_quarantined", static_cast<uint64_t>(i) + 1));
    ASSERT_EQ(file(), "");
  }
  EXPECT_EQ(two->counter("shared_misses_damaged"), 4u);
  EXPECT_EQ(two->counter("shared_hits"), 0u);
  EXPECT_EQ(writer.fetch("d0", kSharedObjectBytes), StatusCode::kOk);  // its node has a good copy
}

TEST_F(SharedTest, what_was_acknowledged_outlives_kills_under_load) {
  std::vector<std::string> acknowledged;
  for (int round = 0; round < 6; ++round) {
    const auto node = start();
    TestClient client(node->endpoint());
    const int kill_at = 3 + round;
    for (int i = 0; i < 12; ++i) {
      if (i == kill_at) node->signal(SIGKILL);
      const std::string name = std::to_string(round) + "/" + std::to_string(i);
      if (client.put(name, kSharedObjectBytes, Durability::shared) == StatusCode::kOk) {
        acknowledged.push_back(name);
      }
    }
  }
  const auto node = start();
  TestClient client(node->endpoint());
  EXPECT_GE(acknowledged.size(), 18u);
  for (const std::string& name : acknowledged) {
    ASSERT_NE(wait_for(&client, name), 0) << name << " was acknowledged, is lost";
    EXPECT_EQ(client.fetch(name, kSharedObjectBytes), StatusCode::kOk) << name;
  }
}

TEST_F(SharedTest, what_nvme_drops_is_in_the_shared_tier) {
  ScratchDirectory scratch;
  const auto one = start({"--data-directory", scratch.path(), "--nvme-bytes", "80MiB",
                          "--dram-bytes", "16MiB", "--slab-bytes", "16MiB"});
  TestClient writer(one->endpoint());
  constexpr int kDroppedObjects = 90;
  for (int i = 0; i < kDroppedObjects; ++i) {
    ASSERT_EQ(writer.put("n" + std::to_string(i), kSharedObjectBytes, Durability::nvme, 3),
              StatusCode::kOk);
  }
  EXPECT_GT(one->counter("evictions_nvme"), 30u);
  EXPECT_GT(one->counter("shared_demotions"), 20u);
  // Counts with lookups, because a read may evict another object. Repeats this until no demotion is
  // running any more and the number is stable.
  uint64_t lost = 0, found = 0, before = 1;
  while (found != before) {
    before = found;
    std::this_thread::sleep_for(milliseconds(200));
    lost = one->counter("shared_evictions_unshared");
    found = known(&writer, kDroppedObjects);
  }
  EXPECT_EQ(found + lost, static_cast<uint64_t>(kDroppedObjects));
  for (int i = 0; i < kDroppedObjects; ++i) {
    const StatusCode code = writer.fetch("n" + std::to_string(i), kSharedObjectBytes);
    EXPECT_TRUE(code == StatusCode::kOk || code == StatusCode::kNotFound)
        << i << " " << name_of(code);
  }
  EXPECT_GT(one->counter("shared_hits"), 0u);
  const auto two = start();
  TestClient reader(two->endpoint());
  const uint64_t listed = two->counter("shared_listings");  // later ones cover the namespace
  SystemClock clock;
  const Nanos until = clock.now() + seconds(10);
  while (two->counter("shared_listings") < listed + 2 && clock.now() < until) {
  }
  for (int i = 0; i < kDroppedObjects; ++i) {
    const StatusCode code = reader.fetch("n" + std::to_string(i), kSharedObjectBytes);
    EXPECT_TRUE(code == StatusCode::kOk || code == StatusCode::kNotFound) << name_of(code);
  }
  EXPECT_GT(two->counter("shared_hits"), 20u);
}

TEST_F(SharedTest, one_client_computes_what_all_miss) {
  const std::vector<std::string> lease = {"--shared-generate-lease-ms", "2000"};
  std::vector<std::unique_ptr<NodeProcess>> nodes;
  nodes.reserve(3);
  for (int i = 0; i < 3; ++i) nodes.push_back(start(lease));
  expect_computed_once(nodes, 12, kSharedObjectBytes, seconds(20));
}

TEST_F(SharedTest, a_right_ends_with_its_client_and_with_its_node) {
  const std::vector<std::string> lease = {"--shared-generate-lease-ms", "2000"};
  const auto one = start(lease);
  const auto two = start(lease);
  auto holder = std::make_unique<TestClient>(one->endpoint());
  TestClient other(two->endpoint());
  const auto first = generate(holder.get(), "x", seconds(5));
  ASSERT_TRUE(first.ok() && *first);
  EXPECT_EQ(generate(&other, "x", milliseconds(1200)).status().code(),
            StatusCode::kDeadlineExceeded);
  holder.reset();  // ends its session
  const auto second = generate(&other, "x", seconds(5));
  ASSERT_TRUE(second.ok() && *second) << second.status().to_string();
  EXPECT_GT(second->token, first->token);
  two->signal(SIGKILL);
  TestClient third(one->endpoint());
  const auto taken = generate(&third, "x", seconds(15));
  ASSERT_TRUE(taken.ok() && *taken) << taken.status().to_string();
  EXPECT_GT(taken->token, second->token);
}

TEST_F(SharedTest, without_a_directory_the_durability_is_refused) {
  NodeProcess node({});
  TestClient client(node.endpoint());
  EXPECT_EQ(client.put("x", kSharedObjectBytes, Durability::shared), StatusCode::kUnavailable);
  EXPECT_EQ(generate(&client, "x", seconds(2)).status().code(), StatusCode::kUnavailable);
}
}  // namespace
}  // namespace terrace::e2e
