// Goal: Client::estimate() says what a lookup found, how long loading and computing would take, and
// which is faster, from the client's own fetches and what the engine reported. Method: the real
// client and fake nodes, on which the chunks of one namespace are.
#include <gtest/gtest.h>

#include <filesystem>
#include <thread>

#include "client/testing/nodes_fixture.h"

namespace terrace {
namespace {

using std::chrono::microseconds;
using std::chrono::nanoseconds;

class EstimateTest : public NodesFixture {
 protected:
  static constexpr uint32_t kChunks = 24;
  static constexpr uint32_t kTokens = 64;

  void SetUp() override {
    NodesFixture::SetUp();
    Fingerprint model;
    model.model_id = "four layers";
    model.geometry.tokens_per_chunk = kTokens;
    LayerGeometry layer;
    layer.kv_heads = 8;
    layer.head_dim = 128;
    model.geometry.layers.assign(4, layer);
    chunk_bytes_ = total_bytes(sections_of(model.geometry, kTokens));
    for (const auto& node : nodes_) node->set_section_bytes(chunk_bytes_ / 8);
    const auto ns = client_->open_namespace("model", model);
    ASSERT_TRUE(ns.ok()) << ns.status().to_string();
    model_ = *ns;
    for (uint64_t i = 0; i < kChunks; ++i) keys_.push_back(key_of(i));
  }
  std::vector<KeyInfo> found() { return finish(client_->lookup(model_, keys_, {})).keys; }
  Estimate estimate(EstimateOptions options = {}) {
    const StatusOr<Estimate> got = client_->estimate(model_, keys_, found(), options);
    EXPECT_TRUE(got.ok()) << got.status().to_string();
    return got.ok() ? *got : Estimate{};
  }
  NamespaceId model_{};
  uint64_t chunk_bytes_ = 0;
  std::vector<ChunkKey> keys_;
};

TEST_F(EstimateTest, describes_ranges_and_plans_to_load_until_the_engine_reports) {
  for (uint64_t i = 0; i < kChunks; ++i) {
    if (i != 10) store(i, i == 20 ? 1000 : chunk_bytes_);  // one is missing, one has another size
  }
  const Estimate got = estimate();
  ASSERT_EQ(got.ranges.size(), 5u);
  const uint32_t counts[] = {10, 1, 9, 1, 3};
  for (size_t i = 0; i < 5; ++i) {
    EXPECT_EQ(got.ranges[i].count, counts[i]);
    EXPECT_EQ(got.ranges[i].loadable, i % 2 == 0);
    EXPECT_EQ(got.ranges[i].bytes, i % 2 == 0 ? counts[i] * chunk_bytes_ : 0);
    EXPECT_EQ(got.ranges[i].load_time > nanoseconds(0), i % 2 == 0);
    EXPECT_EQ(got.ranges[i].compute_time, nanoseconds(0));
  }
  EXPECT_EQ(got.plan.kind, PlanKind::load_all);
  EXPECT_EQ(got.plan.end, 10u);
  EXPECT_EQ(got.others.size(), kPlanKinds - 1);
}

TEST_F(EstimateTest, timed_chooses_by_what_fetches_and_the_engine_took) {
  for (uint64_t i = 0; i < kChunks; ++i) store(i, chunk_bytes_);
  std::vector<uint64_t> numbers(kChunks);
  for (uint64_t i = 0; i < kChunks; ++i) numbers[i] = i;
  EXPECT_EQ(estimate().ranges[0].load_confidence, 0);
  nanoseconds took{0};
  for (int i = 0; i < 10; ++i) {
    const Completion done = finish(fetch(numbers, chunk_bytes_, {}, model_));
    ASSERT_TRUE(done.status.ok()) << done.status.to_string();
    took = std::max(took, done.elapsed);
  }
  client_->report_compute(kChunks * kTokens, seconds(100));
  const Estimate slow_engine = estimate();
  EXPECT_EQ(slow_engine.plan.kind, PlanKind::load_all) << slow_engine.plan.reason;
  ASSERT_EQ(slow_engine.ranges.size(), 1u);
  EXPECT_GT(slow_engine.ranges[0].load_confidence, 0.7);
  EXPECT_GT(slow_engine.ranges[0].compute_confidence, 0);
  EXPECT_LT(slow_engine.ranges[0].load_time, 3 * took);
  for (int i = 0; i < 60; ++i) client_->report_compute(kChunks * kTokens, microseconds(1));
  const Estimate fast_engine = estimate();
  EXPECT_EQ(fast_engine.plan.kind, PlanKind::compute_all) << fast_engine.plan.reason;
  EXPECT_EQ(fast_engine.plan.end, 0u);
}

/// Eight loads share the link, so each takes about as long as all. A client that counted only a
/// load's own bytes would expect several times as long. The limits are the times that these loads
/// took, so they hold on a machine of any speed.
TEST_F(EstimateTest, timed_loads_at_the_same_time_measure_the_link_that_they_share) {
  const std::vector<uint64_t> numbers = numbers_on(0, 16);
  keys_ = keys_of(numbers);
  for (const uint64_t number : numbers) store(number, chunk_bytes_);
  nodes_[0]->set(Fault::frozen);
  FetchOptions options;
  options.deadline = seconds(15);
  std::vector<StatusOr<OpId>> ops;
  ops.reserve(numbers.size() / 2);
  for (size_t i = 0; i < numbers.size(); i += 2) {
    ops.push_back(fetch({numbers[i], numbers[i + 1]}, chunk_bytes_, options, model_));
  }
  // The client starts operations in order, so all loads have begun when another node answers.
  ASSERT_EQ(finish(client_->lookup(model_, keys_of(numbers_on(1, 1)), {})).keys.size(), 1u);
  std::this_thread::sleep_for(milliseconds(200));  // their times become similar
  nodes_[0]->set(Fault::none);
  nanoseconds shortest = nanoseconds::max(), longest{0};
  for (const StatusOr<OpId>& op : ops) {
    const Completion done = finish(op);
    ASSERT_TRUE(done.status.ok()) << done.status.to_string();
    shortest = std::min(shortest, done.elapsed);
    longest = std::max(longest, done.elapsed);
  }
  const nanoseconds expected = estimate().ranges.at(0).load_time;
  EXPECT_LT(expected, 5 * longest / 2);
  EXPECT_GT(expected, shortest / 2);
}

TEST_F(EstimateTest, after_a_node_hung_its_chunks_are_computed) {
  for (uint64_t i = 0; i < kChunks; ++i) store(i, chunk_bytes_);
  client_->report_compute(kChunks * kTokens, milliseconds(100));
  EXPECT_EQ(estimate().plan.kind, PlanKind::load_all);
  const uint32_t hung = owner(0);
  nodes_[hung]->set(Fault::frozen);
  FetchOptions options;
  options.deadline = milliseconds(300);
  EXPECT_EQ(finish(fetch({0}, chunk_bytes_, options, model_)).status.code(),
            StatusCode::kDeadlineExceeded);
  nodes_[hung]->set(Fault::none);
  const Estimate after = estimate();
  EXPECT_EQ(after.plan.kind, PlanKind::compute_all) << after.plan.reason;
}

TEST_F(EstimateTest, a_client_without_the_lookup_takes_the_rates_of_the_named_holder) {
  for (uint32_t hung = 0; hung < 2; ++hung) {
    const std::vector<uint64_t> numbers = numbers_on(1, kChunks);
    for (const uint64_t number : numbers) store(number, chunk_bytes_);
    const std::vector<ChunkKey> keys = keys_of(numbers);
    const Completion lookup = finish(client_->lookup(model_, keys, {}));
    client_.reset();
    SetUp();
    client_->report_compute(uint64_t{kChunks} * kTokens, milliseconds(100));
    const std::vector<uint64_t> other = numbers_on(hung, 1, 1000);
    store(other[0], chunk_bytes_);
    ASSERT_TRUE(finish(client_->lookup(model_, keys_of(other), {})).status.ok());
    nodes_[hung]->set(Fault::frozen);
    FetchOptions options;
    options.deadline = milliseconds(300);
    ASSERT_FALSE(finish(fetch(other, chunk_bytes_, options, model_)).status.ok());
    nodes_[hung]->set(Fault::none);
    const auto got = client_->estimate(model_, keys, lookup.keys, {.place = lookup.place});
    ASSERT_TRUE(got.ok());
    EXPECT_EQ(got->plan.kind, hung == 1 ? PlanKind::compute_all : PlanKind::load_all) << hung;
  }
}

TEST_F(EstimateTest, a_later_client_and_one_that_loads_nothing_know_the_rates) {
  for (uint64_t i = 0; i < kChunks; ++i) store(i, chunk_bytes_);
  const std::string file = ::testing::TempDir() + "/estimate rates";
  std::filesystem::remove(file);
  config_.rates_file = file;
  client_.reset();
  SetUp();
  for (uint64_t i = 0; i < kChunks; ++i) store(i, chunk_bytes_);
  for (int i = 0; i < 5; ++i) {
    ASSERT_TRUE(finish(fetch({0, 1, 2, 3, 4, 5, 6, 7}, chunk_bytes_, {}, model_)).status.ok());
  }
  client_->report_compute(1000, seconds(1));
  const std::string rates = client_->rates();
  const float sure = estimate().ranges[0].load_confidence;
  EXPECT_GT(sure, 0);

  client_.reset();
  keys_.clear();
  SetUp();
  for (uint64_t i = 0; i < kChunks; ++i) store(i, chunk_bytes_);
  EXPECT_NEAR(estimate().ranges[0].load_confidence, sure, 0.1);
  EXPECT_GT(estimate().ranges[0].compute_confidence, 0);

  client_.reset();
  keys_.clear();
  config_.rates_file.clear();
  SetUp();
  for (uint64_t i = 0; i < kChunks; ++i) store(i, chunk_bytes_);
  EXPECT_EQ(estimate().ranges[0].load_confidence, 0);
  client_->add_rates("nonsense");
  client_->add_rates(rates);
  EXPECT_NEAR(estimate().ranges[0].load_confidence, sure, 0.1);
}

TEST_F(EstimateTest, a_rates_file_that_cannot_be_written_is_refused_at_once) {
  config_.rates_file = "/no such directory/rates";
  const auto client = Client::open(config_, FakeControl::channels(controls_));
  ASSERT_FALSE(client.ok());
  EXPECT_NE(client.status().message().find("/no such directory/rates"), std::string::npos);
}

TEST_F(EstimateTest, considers_the_layer_inputs_that_are_stored) {
  std::vector<ChunkKey> input_keys;
  for (uint64_t i = 0; i < kChunks; ++i) {
    store(i, chunk_bytes_);
    input_keys.push_back(key_of(100 + i));
    if (i != 20) store(100 + i, chunk_bytes_ / 2);
  }
  // Computing the prompt takes long, and its last token no time.
  client_->report_compute(1, microseconds(1));
  client_->report_compute(1000, seconds(100));
  client_->report_compute(4096, seconds(100));
  EstimateOptions options;
  options.prompt_tokens = kChunks * kTokens + 1;
  EXPECT_EQ(estimate(options).plan.kind, PlanKind::load_all);
  const std::vector<KeyInfo> stored = finish(client_->lookup(model_, input_keys, {})).keys;
  options.inputs = {input_keys, stored, 1e12};
  const LoadPlan fast = estimate(options).plan;
  EXPECT_EQ(fast.kind, PlanKind::input_split) << fast.reason;
  EXPECT_EQ(fast.end, kChunks);
  EXPECT_GT(fast.from_inputs, 0u);
  EXPECT_LE(fast.from_inputs, 20u) << "the inputs of chunk 20 are missing";
  options.inputs.tokens_per_s = 1;
  EXPECT_EQ(estimate(options).plan.kind, PlanKind::load_all);
  options.inputs.found = options.inputs.found.first(3);
  EXPECT_EQ(client_->estimate(model_, keys_, found(), options).status().code(),
            StatusCode::kInvalidArgument);
}

TEST_F(EstimateTest, refuses_what_it_cannot_compare) {
  EXPECT_EQ(client_->estimate(ns_, {}, {}, {}).status().code(), StatusCode::kInvalidArgument);
  const KeyInfo one;
  EXPECT_EQ(client_->estimate(model_, keys_, {&one, 1}, {}).status().code(),
            StatusCode::kInvalidArgument);
  EXPECT_EQ(client_->estimate(NamespaceId{99}, {}, {}, {}).status().code(),
            StatusCode::kInvalidArgument);
  const StatusOr<Estimate> nothing = client_->estimate(model_, {}, {}, {});
  ASSERT_TRUE(nothing.ok());
  EXPECT_EQ(nothing->plan.kind, PlanKind::compute_all);
}

TEST_F(EstimateTest, threads_may_ask_and_report_during_fetches) {
  for (uint64_t i = 0; i < kChunks; ++i) store(i, chunk_bytes_);
  const std::vector<KeyInfo> infos = found();
  std::vector<std::thread> threads;
  threads.reserve(3);
  for (int t = 0; t < 3; ++t) {
    threads.emplace_back([&] {
      for (uint64_t i = 1; i < 200; ++i) {
        client_->report_compute(i * 50, microseconds(i * 10));
        EXPECT_TRUE(client_->estimate(model_, keys_, infos, {}).ok());
      }
    });
  }
  for (int i = 0; i < 20; ++i)
    EXPECT_TRUE(finish(fetch({1, 2, 3}, chunk_bytes_, {}, model_)).status.ok());
  for (std::thread& thread : threads) thread.join();
}
}  // namespace
}  // namespace terrace
