// Goal: a node whose learned policy would do worse than LRU evicts in LRU order, and says so
// in its status and in its report about an object. Method: the test teaches a policy that
// short prompts never return and long ones do, and starts a real node with what it learned. There,
// only short prompts return.
#include <grpcpp/grpcpp.h>
#include <gtest/gtest.h>

#include <deque>

#include "base/clock.h"
#include "proto/tiers.grpc.pb.h"
#include "storage/maintenance/reuse_stats_file.h"
#include "storage/policy/prefix_policy.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {
constexpr size_t kShortPrompt = 8;  // blocks of a prompt
constexpr size_t kLongPrompt = 24;
constexpr uint64_t kPromptBlockBytes = 64 << 10;

/// What a policy has learned from 6 hours with a request per second.
ReuseStats misleading_stats() {
  PrefixPolicy policy;
  Nanos now = seconds(1000);
  uint64_t next_name = 1;
  std::deque<uint64_t> returning;  // the first names of long prompts
  const auto ask = [&](uint64_t first, size_t blocks) {
    std::vector<uint64_t> names(blocks);
    for (uint64_t& name : names) name = first++;
    policy.requested({.time_s = std::chrono::duration<double>(now).count(), .names = names});
  };
  for (int request = 0; request < 6 * 3600; ++request) {
    now += seconds(1);
    const size_t blocks = request % 2 == 0 ? kShortPrompt : kLongPrompt;
    ask(next_name, blocks);
    if (blocks == kLongPrompt) returning.push_back(next_name);
    next_name += blocks;
    if (returning.size() < 10) continue;
    ask(returning.front(), kLongPrompt);
    returning.pop_front();
  }
  UseScan scan(now);
  std::optional<ReuseStats> stats;
  while (!stats) stats = policy.remember_step(&scan);
  return *std::move(stats);
}

class EvictionOrderTest : public ::testing::Test {
 protected:
  EvictionOrderTest() {
    const ReuseStatsFile file{.taken_s = unix_seconds(), .memory = misleading_stats()};
    EXPECT_TRUE(write_uses(scratch_.path(), file).ok());
    node_.emplace(std::vector<std::string>{"--data-directory", scratch_.path(), "--dram-bytes",
                                           "64MiB", "--nvme-bytes", "128MiB", "--uses-period-s",
                                           "3600"});
    client_.emplace(node_->endpoint());
  }
  std::vector<ChunkKey> prompt(size_t blocks) {
    std::vector<ChunkKey> keys;
    for (size_t i = 0; i < blocks; ++i) keys.push_back(client_->key(std::to_string(next_key_++)));
    return keys;
  }
  /// Looks the prompt up, and stores what is missing. Returns the hits.
  size_t serve(const std::vector<ChunkKey>& keys) {
    const auto looked_up = wait(client_->sdk().lookup(client_->ns(), keys, {}));
    EXPECT_EQ(looked_up.keys.size(), keys.size());
    const SectionSpec section{SectionKind::raw, Codec::identity, 0, kPromptBlockBytes};
    const Fragment whole{0, client_->region(), 0, kPromptBlockBytes};
    std::vector<PutItem> items;
    for (size_t i = 0; i < keys.size(); ++i) {
      if (looked_up.keys.at(i).code == StatusCode::kOk) continue;
      PutItem item;
      item.key = keys[i];
      item.sections = {&section, 1};
      item.fragments = {&whole, 1};
      items.push_back(item);
    }
    PutOptions options;
    options.durability = Durability::nvme;  // a slow disk must not cost hits
    if (!items.empty()) wait(client_->sdk().put(client_->ns(), items, options));
    return keys.size() - items.size();
  }
  Completion wait(const StatusOr<OpId>& op) {
    EXPECT_TRUE(op.ok()) << op.status().to_string();
    const auto done = client_->sdk().wait(*op, std::chrono::seconds(20));
    EXPECT_TRUE(done.ok());
    return *done;
  }
  proto::ExplainReply explain(const ChunkKey& key) {
    const auto stub = proto::TierAdmin::NewStub(
        grpc::CreateChannel(node_->endpoint(), grpc::InsecureChannelCredentials()));
    grpc::ClientContext context;
    proto::ExplainRequest request;
    request.mutable_object()->set_name("test");
    request.mutable_object()->set_keys(key.digest.data(), key.digest.size());
    proto::ExplainReply reply;
    EXPECT_TRUE(stub->Explain(&context, request, &reply).ok());
    return reply;
  }

  ScratchDirectory scratch_;
  std::optional<NodeProcess> node_;
  std::optional<TestClient> client_;
  uint64_t next_key_ = 0;
};

TEST_F(EvictionOrderTest,
       a_node_that_was_misled_loses_no_hit_and_says_that_it_evicts_in_lru_order) {
  std::deque<std::vector<ChunkKey>> returning;
  for (int round = 0; round < 150; ++round) {
    returning.push_back(prompt(kShortPrompt));
    serve(returning.back());
    serve(prompt(kLongPrompt));
    if (returning.size() < 30) continue;  // 1,200 blocks later; there is room for about 1,800
    EXPECT_EQ(serve(returning.front()), kShortPrompt) << round;
    returning.pop_front();
  }
  EXPECT_GT(node_->counter("evictions_nvme"), 0U);
  EXPECT_EQ(node_->counter("learned_order"), 0U);
  EXPECT_LT(node_->counter("learned_hits_permille"), 1000U) << "it was not misled";
  const std::vector<ChunkKey> newest = prompt(kShortPrompt);
  serve(newest);
  const proto::ExplainReply said = explain(newest.front());
  EXPECT_TRUE(said.here());
  EXPECT_EQ(said.policy(), "learned");
  EXPECT_TRUE(said.lru_order());
}
}  // namespace
}  // namespace terrace::e2e
