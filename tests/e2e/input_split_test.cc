// Goal: on a slow link, a multi-head model answers at least 1.3 times faster if it loads layer
// inputs for a part of the prompt and computes their K and V, than if it loads all KV. The logits
// are those of a full prefill, bit by bit, also after inputs were removed. Method: the reference
// engine and a real node with a limited rate. Both ways run in turns, because other programs may
// run, too.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstring>
#include <fstream>

#include "base/clock.h"
#include "tests/e2e/harness.h"
#include "tools/evaluation/reference_engine/engine.h"
#include "tools/evaluation/reference_engine/kv_store.h"

namespace terrace::e2e {
namespace {

constexpr uint32_t kSplitChunk = 128;
constexpr uint32_t kSplitChunks = 8;
constexpr uint32_t kSplitPrompt = kSplitChunks * kSplitChunk + 5;
constexpr int kSplitRounds = 7;
constexpr double kFasterMin = 1.3;

double ms(const Answer& answer) {
  return std::chrono::duration<double, std::milli>(answer.time_to_first_token).count();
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
    start_node(2 * kSplitPrompt / std::chrono::duration<double>(cold_.time_to_first_token).count());
    ClientConfig config = TestClient::config(node_->endpoint());
    config.data_path = DataPath::tcp;
    client_ = *Client::open(config);
    client_->report_compute(kSplitPrompt, cold_.time_to_first_token);
    KvStoreOptions store;
    store.durability = Durability::memory;
    store.load_deadline = std::chrono::seconds(60);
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
  SystemClock clock_;
  std::unique_ptr<Engine> engine_;
  std::unique_ptr<Client> client_;
  std::unique_ptr<KvStore> store_;
  std::vector<uint32_t> prompt_;
  Answer cold_;
};

TEST_F(InputSplitTest, is_faster_than_loading_all_kv_and_can_do_without_inputs) {
  std::vector<double> faster;
  for (int i = 0; i < 3; ++i) by_loading();  // the client measures the node
  EXPECT_EQ(by_plan().load.plan->from_inputs, 0u)
      << "a token split loses nothing if the node fails";
  store_->allow(false, true);
  for (int i = 0; i < kSplitRounds; ++i) {
    const Answer loaded = by_loading();
    const Answer split = by_plan();
    ASSERT_EQ(loaded.load.chunks, kSplitChunks);
    const PlannedLoadReport& plan = *split.load.plan;
    EXPECT_EQ(plan.plan.kind, PlanKind::input_split) << plan.plan.reason;
    EXPECT_EQ(plan.loaded, kSplitChunks);
    EXPECT_GT(plan.from_inputs, 0u);
    faster.push_back(ms(loaded) / ms(split));
    std::printf("compute %.0f ms, load %.0f ms, split %.0f ms with %u of %u chunks from inputs\n",
                ms(cold_), ms(loaded), ms(split), plan.from_inputs, kSplitChunks);
  }
  std::ranges::nth_element(faster, faster.begin() + kSplitRounds / 2);
  EXPECT_GE(faster[kSplitRounds / 2], kFasterMin);

  constexpr uint32_t kKept = 2;
  remove_inputs_from(kKept);
  const PlannedLoadReport plan = *by_plan().load.plan;
  EXPECT_LE(plan.from_inputs, kKept);
  EXPECT_TRUE(plan.status.ok()) << plan.status.to_string();
}
}  // namespace
}  // namespace terrace::e2e
