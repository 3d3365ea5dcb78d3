// Goal: a client uses three real nodes as one store. A prompt that it puts stays on one node. It
// also finds a prompt that a client before 0.2 has spread over all nodes, and one fetch streams
// from all of them. If a node is killed during the stream, only its keys are lost. Method: three
// processes; every byte is compared. One node gets a SIGKILL while the stream runs.
#include <gtest/gtest.h>
#include <signal.h>

#include <cstring>
#include <set>

#include "base/clock.h"
#include "base/geometry.h"
#include "base/rendezvous.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

using std::chrono::milliseconds;
using std::chrono::seconds;

constexpr uint32_t kSpreadChunks = 240;
constexpr uint32_t kNodes = 3;
constexpr std::chrono::minutes kDistant{10};  // a deadline that finish() does not wait for

Fingerprint eight_layer_model() {
  Fingerprint model;
  model.model_id = "tiny";
  model.geometry.tokens_per_chunk = 64;
  model.geometry.layers.assign(8, {4, 64, Dtype::bf16, Attention::gqa, 0, -1, 0});
  return model;
}

class SeveralNodesTest : public OverEachPath {
 protected:
  void SetUp() override {
    OverEachPath::SetUp();
    chunk_bytes_ = total_bytes(sections_of(eight_layer_model().geometry, 64));
    for (uint32_t n = 0; n < kNodes; ++n) {
      nodes_.push_back(std::make_unique<NodeProcess>(
          std::vector<std::string>{"--dram-bytes", "192MiB", "--slab-bytes", "64MiB"}));
      endpoints_.push_back(nodes_[n]->endpoint());
    }
    owners_ = std::make_unique<Rendezvous>(endpoints_);
    ClientConfig config = TestClient::config(endpoints_[0]);
    config.endpoints = endpoints_;
    config.node_patience = seconds(5);
    config.copy_buffer_bytes = 0;  // a copy would outlive the node that a test kills
    client_ =
        std::make_unique<TestClient>(config, kSpreadChunks * chunk_bytes_, eight_layer_model());
    std::vector<uint32_t> tokens(size_t{64} * kSpreadChunks);
    for (uint32_t i = 0; i < tokens.size(); ++i) tokens[i] = i;
    keys_ = *client_->sdk().prefix_keys(client_->ns(), tokens);
    ASSERT_EQ(keys_.size(), kSpreadChunks);
    for (uint32_t i = 0; i < kSpreadChunks; ++i) {
      places_.push_back({0, client_->region(), i * chunk_bytes_, chunk_bytes_});
    }
  }
  void TearDown() override {
    client_.reset();
    nodes_.clear();
    OverEachPath::TearDown();
  }

  std::span<std::byte> chunk(uint32_t i) {
    return client_->memory().subspan(i * chunk_bytes_, chunk_bytes_);
  }
  Completion finish(const StatusOr<OpId>& op) {
    EXPECT_TRUE(op.ok()) << op.status().to_string();
    if (!op.ok()) return {};
    auto done = client_->sdk().wait(*op, seconds(30));
    EXPECT_TRUE(done.ok()) << done.status().to_string();
    return done.ok() ? *std::move(done) : Completion{};
  }
  PutItem item(uint32_t i) {
    Prng(i + 1).fill(chunk(i));
    return {.key = keys_[i], .fragments = {&places_[i], 1}};
  }
  /// Stores each chunk where a client before 0.2 does.
  void put_all() {
    for (uint32_t n = 0; n < kNodes; ++n) {
      std::vector<PutItem> items;
      for (uint32_t i = 0; i < kSpreadChunks; ++i) {
        if (owners_->owner(keys_[i]) == n) items.push_back(item(i));
      }
      PutOptions options;
      options.node = client_->sdk().nodes().at(n).id;
      const Completion done = finish(client_->sdk().put(client_->ns(), items, options));
      ASSERT_TRUE(done.status.ok()) << done.status.to_string();
    }
    std::fill(client_->memory().begin(), client_->memory().end(), std::byte{0xA5});
  }
  StatusOr<OpId> fetch_all(milliseconds deadline) {
    std::vector<FetchItem> items(kSpreadChunks);
    for (uint32_t i = 0; i < kSpreadChunks; ++i) {
      items[i].key = keys_[i];
      items[i].fragments = {&places_[i], 1};
    }
    FetchOptions options;
    options.deadline = deadline;
    return client_->sdk().fetch(client_->ns(), items, options);
  }
  bool is_right(uint32_t i) {
    std::vector<std::byte> wanted(chunk_bytes_);
    Prng(i + 1).fill(wanted);
    return std::memcmp(wanted.data(), chunk(i).data(), wanted.size()) == 0;
  }
  uint64_t bytes_on(uint32_t node) const {
    uint64_t bytes = 0;
    for (const ChunkKey& key : keys_) bytes += owners_->owner(key) == node ? chunk_bytes_ : 0;
    return bytes;
  }
  /// Waits until the client has verified `bytes` bytes since it was opened.
  void until_verified(uint64_t bytes) {
    const SystemClock clock;
    for (const Nanos end = clock.now() + seconds(20); clock.now() < end;) {
      if (client_->sdk().statistics().bytes_verified >= bytes) return;
    }
    ADD_FAILURE() << "the bytes do not come";
  }

  uint64_t chunk_bytes_ = 0;
  std::vector<std::unique_ptr<NodeProcess>> nodes_;
  std::vector<std::string> endpoints_;
  std::unique_ptr<Rendezvous> owners_;
  std::unique_ptr<TestClient> client_;
  std::vector<ChunkKey> keys_;
  std::vector<Fragment> places_;
};

TEST_P(SeveralNodesTest, a_prompt_and_its_next_turn_are_on_one_node) {
  for (const uint32_t end : {20u, 40u}) {
    const Completion found =
        finish(client_->sdk().lookup(client_->ns(), std::span(keys_).first(end), {}));
    EXPECT_NE(found.place.home, kAnyNode);
    std::vector<PutItem> items;
    for (uint32_t i = end - 20; i < end; ++i) items.push_back(item(i));
    ASSERT_TRUE(finish(client_->sdk().put(client_->ns(), items, {})).status.ok());
  }
  std::multiset<uint32_t> prefixes;
  for (const NodeInfo& node : client_->sdk().nodes()) {
    LookupOptions only;
    only.node = node.id;
    const GroupKeys all{keys_, 0};
    prefixes.insert(finish(client_->sdk().match_prefix(client_->ns(), {&all, 1}, only)).longest);
  }
  EXPECT_EQ(prefixes, (std::multiset<uint32_t>{0, 0, 40}));
}

TEST_P(SeveralNodesTest, each_holds_a_third_and_one_fetch_streams_from_all) {
  put_all();
  for (uint32_t n = 0; n < kNodes; ++n) {
    TestClient alone(endpoints_[n], 1u << 20, eight_layer_model());
    const auto op = alone.sdk().lookup(alone.ns(), keys_, {});
    const auto found = alone.sdk().wait(*op, seconds(10));
    ASSERT_TRUE(found.ok());
    uint32_t held = 0;
    for (uint32_t i = 0; i < kSpreadChunks; ++i) {
      const bool here = found->keys.at(i).code == StatusCode::kOk;
      EXPECT_EQ(here, owners_->owner(keys_[i]) == n) << "a chunk lies on its owner alone";
      held += here ? 1 : 0;
    }
    EXPECT_GT(held, kSpreadChunks / 5);
    EXPECT_LT(held, kSpreadChunks / 2);
  }
  const GroupKeys all{keys_, 0};
  const Completion match = finish(client_->sdk().match_prefix(client_->ns(), {&all, 1}, {}));
  EXPECT_EQ(match.longest, kSpreadChunks) << match.status.to_string();
  const auto op = fetch_all(seconds(20));
  for (uint32_t layer = 0; layer < 8; ++layer) {
    EXPECT_TRUE(client_->sdk().wait_layer(*op, layer, seconds(20)).ok());
  }
  const Completion done = finish(op);
  ASSERT_TRUE(done.status.ok()) << done.status.to_string();
  EXPECT_EQ(done.bytes, kSpreadChunks * chunk_bytes_);
  for (uint32_t i = 0; i < kSpreadChunks; ++i) ASSERT_TRUE(is_right(i)) << i;
}

TEST_P(SeveralNodesTest, a_node_killed_in_mid_stream_costs_its_keys_only) {
  put_all();
  const auto verified = [this] { return client_->sdk().statistics().bytes_verified; };
  // On a busy machine the node can deliver everything before this thread runs again.
  const auto fetch_until_mid_stream = [&] {
    for (int attempt = 1;; ++attempt) {
      // The node holds its part until the others are done, so only its own bytes can be late.
      EXPECT_TRUE(finish(client_->sdk().lookup(client_->ns(), keys_, {})).status.ok());
      nodes_[1]->signal(SIGSTOP);
      const uint64_t of_others = verified() + bytes_on(0) + bytes_on(2);
      auto fetch = fetch_all(kDistant);
      until_verified(of_others);
      if (attempt == 10) return fetch;
      nodes_[1]->signal(SIGCONT);
      until_verified(of_others + 1);
      nodes_[1]->signal(SIGSTOP);
      const auto delivered = [&] { return verified() >= of_others + bytes_on(1); };
      if (!holds_within(seconds(1), delivered)) return fetch;
      nodes_[1]->signal(SIGCONT);
      EXPECT_TRUE(finish(fetch).status.ok());
      std::memset(client_->memory().data(), 0xA5, client_->memory().size());
    }
  };
  const auto op = fetch_until_mid_stream();
  nodes_[1]->kill();
  const Completion done = finish(op);
  ASSERT_EQ(done.key_codes.size(), kSpreadChunks);
  uint32_t lost = 0;
  for (uint32_t i = 0; i < kSpreadChunks; ++i) {
    lost += done.key_codes[i] == StatusCode::kOk ? 0 : 1;
    if (owners_->owner(keys_[i]) != 1) {
      EXPECT_EQ(done.key_codes[i], StatusCode::kOk) << i;
    }
    if (done.key_codes[i] == StatusCode::kOk) {
      ASSERT_TRUE(is_right(i)) << i;
    }
  }
  EXPECT_GT(lost, 0u) << "it was killed too late to matter";
}

TEST_P(SeveralNodesTest, a_node_that_stops_and_dies_has_all_its_keys_coded_before_the_deadline) {
  put_all();
  // After a lookup the fetch needs no search, so its part is in flight on the stopped node.
  ASSERT_TRUE(finish(client_->sdk().lookup(client_->ns(), keys_, {})).status.ok());
  nodes_[2]->signal(SIGSTOP);
  const uint64_t before = client_->sdk().statistics().bytes_verified;
  const auto op = fetch_all(kDistant);
  until_verified(before + bytes_on(0) + bytes_on(1));
  nodes_[2]->kill();
  const Completion done = finish(op);
  EXPECT_EQ(done.status.code(), StatusCode::kUnavailable) << done.status.to_string();
  for (uint32_t i = 0; i < kSpreadChunks; ++i) {
    const bool lost = owners_->owner(keys_[i]) == 2;
    EXPECT_EQ(done.key_codes.at(i), lost ? StatusCode::kUnavailable : StatusCode::kOk) << i;
    EXPECT_TRUE(lost || is_right(i)) << i;
  }
  // The next fetch does not wait for the dead node.
  const Completion again = finish(fetch_all(kDistant));
  for (uint32_t i = 0; i < kSpreadChunks; ++i) {
    if (owners_->owner(keys_[i]) != 2) {
      EXPECT_EQ(again.key_codes.at(i), StatusCode::kOk) << i;
    }
  }
}

TEST_P(SeveralNodesTest, views_of_several_nodes_end_with_their_node) {
  if (GetParam() != DataPath::shm) GTEST_SKIP() << "views are of shared memory";
  put_all();
  const std::span<const ChunkKey> some = std::span(keys_).first(30);
  const Completion done = finish(client_->sdk().view(client_->ns(), some, {}));
  ASSERT_TRUE(done.status.ok()) << done.status.to_string();
  ASSERT_EQ(done.views.size(), some.size());
  for (uint32_t i = 0; i < some.size(); ++i) {
    std::vector<std::byte> seen;
    for (const ViewedSection& section : done.views[i].sections) {
      for (const auto piece : section.pieces) seen.insert(seen.end(), piece.begin(), piece.end());
    }
    EXPECT_TRUE(client_->sdk().view_valid(done.views[i].id));
    EXPECT_TRUE(client_->sdk().verify(done.views[i].id).ok());
    std::vector<std::byte> wanted(chunk_bytes_);
    Prng(i + 1).fill(wanted);
    EXPECT_TRUE(seen == wanted) << i;
  }
  nodes_[0]->kill();
  const SystemClock clock;
  for (const Nanos end = clock.now() + seconds(10);
       clock.now() < end && client_->sdk().nodes().at(0).up;) {
  }
  for (uint32_t i = 0; i < some.size(); ++i) {
    EXPECT_EQ(client_->sdk().view_valid(done.views[i].id), owners_->owner(some[i]) != 0) << i;
    client_->sdk().release_view(done.views[i].id);
  }
}

INSTANTIATE_TEST_SUITE_P(Paths, SeveralNodesTest, ::testing::Values(DataPath::tcp, DataPath::shm),
                         name_of_path);
}  // namespace
}  // namespace terrace::e2e
