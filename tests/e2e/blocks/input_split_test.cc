// Goal: on a slow link, a multi-head model needs at least 1.3 times fewer bytes if it loads layer
// inputs for a part of the prompt and computes their K and V, than if it loads all KV. The logits
// are those of a full prefill, bit by bit, also after inputs were removed. Method: the reference
// engine and a real node with a limited rate. The test tells the client the engine's speeds, so
// that the plans do not depend on the machine; `terrace bench plan` takes times.
#include <gtest/gtest.h>

#include <cstring>
#include <fstream>

#include "base/clock.h"
#include "tests/e2e/harness.h"
#include "tools/evaluation/reference_engine/engine.h"
#include "tools/evaluation/reference_engine/kv_store.h"

namespace terrace::e2e {
namespace {

constexpr uint32_t kSplitChunk = 32;
constexpr uint32_t kSplitChunks = 8;
constexpr uint32_t kSplitPrompt = kSplitChunks * kSplitChunk + 5;
constexpr double kFewerBytesMin = 1.3;

/// All that the engine measures takes a millisecond.
class TickingClock final : public Clock {
 public:
  Nanos now() const override { return milliseconds(++readings_); }

 private:
  mutable int64_t readings_ = 0;
};

PlannedLoadReport plan_of(const Answer& answer) {
  EXPECT_TRUE(answer.load.plan.has_value());
  return answer.load.plan.value_or(PlannedLoadReport{});
}

class InputSplitTest : public ::testing::Test {
 protected:
  void SetUp() override {
    EngineOptions options{kSplitChunk, kSplitPrompt + 1};
    options.layer_inputs = true;
    engine_ = *Engine::create(builtin_multi_head_model(1), options, &clock_);
    prompt_.resize(kSplitPrompt);
    for (uint32_t i = 0; i < kSplitPrompt; ++i) prompt_[i] = i * i % 251;
    cold_ = ask({});
    start_node(4 * kSplitPrompt);
    ClientConfig config = TestClient::config(node_->endpoint());
    config.data_path = DataPath::tcp;
    client_ = *Client::open(config);
    KvStoreOptions store;
    store.durability = Durability::memory;
    store.lookup_deadline = store.load_deadline = std::chrono::seconds(60);
    store_ = *KvStore::open(client_.get(), engine_->pool(), engine_->fingerprint(), store);
    ASSERT_TRUE(holds_within(std::chrono::seconds(60), [this] {
      return ask({0, store_.get(), false, true}).save.inputs == kSplitChunks;
    }));
  }
  void start_node(double tokens_per_s) {
    const uint64_t token_bytes = 2 * engine_->config().layers * engine_->pool()->row_floats() * 4;
    const auto rate = static_cast<uint64_t>(tokens_per_s) * token_bytes;
    const std::string path = scratch_.path() + "/node.toml";
    std::ofstream(path) << "[[tenant]]\nname = \"default\"\nbytes_per_s_max = " << rate << "\n";
    node_.emplace(std::vector<std::string>{"--config", path, "--dram-bytes", "192MiB"});
  }
  Answer ask(const AnswerOptions& options) {
    auto answer = engine_->answer(prompt_, options);
    EXPECT_TRUE(answer.ok()) << answer.status().to_string();
    if (!answer.ok()) return {};
    const size_t bytes = answer->logits.size() * sizeof(float);
    EXPECT_TRUE(cold_.logits.empty() ||
                std::memcmp(answer->logits.data(), cold_.logits.data(), bytes) == 0);
    return *std::move(answer);
  }
  void remove_inputs_from(uint32_t chunk) {
    const NamespaceId ns = store_->namespace_id();
    const auto keys = client_->prefix_keys(ns, prompt_);
    const auto inputs =
        client_->layer_input_keys(ns, *keys, engine_->config().hidden * sizeof(float));
    ASSERT_TRUE(inputs.ok()) << inputs.status().to_string();
    const auto op = client_->erase(ns, std::span(*inputs).subspan(chunk), {});
    const auto done = client_->wait(*op, std::chrono::seconds(10));
    ASSERT_TRUE(done.ok() && done->status.ok());
  }
  Answer by_loading() { return ask({0, store_.get(), true}); }
  Answer by_plan() { return ask({0, store_.get(), true, false, true}); }

  ScratchDirectory scratch_;
  std::optional<NodeProcess> node_;
  TickingClock clock_;
  std::unique_ptr<Engine> engine_;
  std::unique_ptr<Client> client_;
  std::unique_ptr<KvStore> store_;
  std::vector<uint32_t> prompt_;
  Answer cold_;
};

TEST_F(InputSplitTest, needs_fewer_bytes_than_loading_all_kv_and_can_do_without_inputs) {
  // Computing the prompt takes long, and its last tokens no time.
  client_->report_compute(kSplitChunk, microseconds(1));
  client_->report_compute(kSplitPrompt / 2, seconds(100));
  client_->report_compute(4096, seconds(100));
  Answer loaded;
  for (int i = 0; i < 3; ++i) loaded = by_loading();  // the client measures the node
  ASSERT_EQ(loaded.load.chunks, kSplitChunks);
  store_->allow(false, true);
  const PlannedLoadReport split = plan_of(by_plan());
  EXPECT_EQ(split.plan.kind, PlanKind::input_split) << split.plan.reason;
  EXPECT_EQ(split.loaded, kSplitChunks);
  EXPECT_GT(split.from_inputs, 0u);
  EXPECT_GE(static_cast<double>(loaded.load.bytes),
            kFewerBytesMin * static_cast<double>(split.bytes));

  constexpr uint32_t kKept = 2;
  remove_inputs_from(kKept);
  const PlannedLoadReport plan = plan_of(by_plan());
  EXPECT_LE(plan.from_inputs, kKept);
  EXPECT_TRUE(plan.status.ok()) << plan.status.to_string();
}

TEST_F(InputSplitTest, a_token_split_is_preferred_because_it_loses_nothing_if_the_node_fails) {
  for (int i = 0; i < 3; ++i) by_loading();
  // Loading takes half as long as computing.
  client_->report_compute(kSplitPrompt, milliseconds(500));
  const PlannedLoadReport report = plan_of(by_plan());
  EXPECT_EQ(report.plan.from_inputs, 0u) << report.plan.reason;
  EXPECT_EQ(report.from_inputs, 0u);
}
}  // namespace
}  // namespace terrace::e2e
