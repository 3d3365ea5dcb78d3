// Goal: on a node with a limited rate, Client::estimate() predicts how long a load takes, and
// chooses loading or computing by what is really faster. Method: a real node whose configuration
// limits the tenant; a client that measures with its own fetches; an engine of known speed.
#include <gtest/gtest.h>

#include <fstream>

#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

using std::chrono::duration;
using std::chrono::milliseconds;
using std::chrono::seconds;

constexpr uint32_t kThrottledChunks = 16, kThrottledTokens = 64;
constexpr uint64_t kThrottledChunkBytes = 4 * 2 * kThrottledTokens * 8 * 128 * 2;  // 1 MiB

Fingerprint throttled_model() {
  Fingerprint model;
  model.model_id = "four layers";
  model.geometry.tokens_per_chunk = kThrottledTokens;
  LayerGeometry layer;
  layer.kv_heads = 8;
  layer.head_dim = 128;
  model.geometry.layers.assign(4, layer);
  return model;
}

class ThrottledNodeTest : public ::testing::Test {
 protected:
  void SetUp() override {
    const std::string path = scratch_.path() + "/node.toml";
    std::ofstream(path) << "[[tenant]]\nname = \"default\"\nbytes_per_s_max = \"50MB\"\n";
    node_.emplace(std::vector<std::string>{"--config", path, "--data-directory",
                                           scratch_.path() + "/data", "--nvme-bytes", "128MiB",
                                           "--dram-bytes", "64MiB"});
    ClientConfig config = TestClient::config(node_->endpoint());
    config.data_path = DataPath::tcp;
    client_.emplace(config, 64u << 20, throttled_model());
    const std::vector<uint32_t> prompt(kThrottledChunks * kThrottledTokens, 7);
    keys_ = *client_->sdk().prefix_keys(client_->ns(), prompt);
    for (size_t i = 0; i < keys_.size(); ++i) {
      fragments_.push_back({0, client_->region(), i * kThrottledChunkBytes, kThrottledChunkBytes});
    }
  }
  Completion finish(const StatusOr<OpId>& op) {
    EXPECT_TRUE(op.ok()) << op.status().to_string();
    const StatusOr<Completion> done = client_->sdk().wait(*op, seconds(30));
    EXPECT_TRUE(done.ok()) << done.status().to_string();
    return *done;
  }
  void store() {
    std::vector<PutItem> items(keys_.size());
    for (size_t i = 0; i < keys_.size(); ++i) {
      items[i].key = keys_[i];
      items[i].fragments = {&fragments_[i], 1};
    }
    PutOptions options;
    options.durability = Durability::nvme;
    ASSERT_TRUE(holds_within(seconds(20), [&] {
      return finish(client_->sdk().put(client_->ns(), items, options)).status.ok();
    }));
  }
  Completion load() {
    std::vector<FetchItem> items(keys_.size());
    for (size_t i = 0; i < keys_.size(); ++i) items[i] = {keys_[i], {&fragments_[i], 1}};
    return finish(client_->sdk().fetch(client_->ns(), items, {}));
  }
  Estimate estimate() {
    const Completion found = finish(client_->sdk().lookup(client_->ns(), keys_, {}));
    return *client_->sdk().estimate(client_->ns(), keys_, found.keys, {});
  }

  ScratchDirectory scratch_;
  std::optional<NodeProcess> node_;
  std::optional<TestClient> client_;
  std::vector<ChunkKey> keys_;
  std::vector<Fragment> fragments_;
};

TEST_F(ThrottledNodeTest, timed_the_estimate_holds_and_the_faster_way_is_chosen) {
  store();
  for (int i = 0; i < 6; ++i) ASSERT_TRUE(load().status.ok());  // each takes about 0.3 s
  const Estimate before = estimate();
  ASSERT_EQ(before.ranges.size(), 1u);
  const Completion loaded = load();
  ASSERT_TRUE(loaded.status.ok());
  EXPECT_GT(loaded.elapsed, milliseconds(100)) << "the node does not limit the rate";
  const double ratio = duration<double>(before.ranges[0].load_time) / loaded.elapsed;
  EXPECT_GT(ratio, 0.5);
  EXPECT_LT(ratio, 2);

  const uint64_t tokens = uint64_t{kThrottledChunks} * kThrottledTokens;
  client_->sdk().report_compute(tokens, loaded.elapsed * 4);
  EXPECT_EQ(estimate().plan.kind, PlanKind::load_all) << estimate().plan.reason;
  for (int i = 0; i < 20; ++i) client_->sdk().report_compute(tokens, loaded.elapsed / 4);
  EXPECT_EQ(estimate().plan.kind, PlanKind::compute_all) << estimate().plan.reason;
}
}  // namespace
}  // namespace terrace::e2e
